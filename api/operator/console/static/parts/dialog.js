// Dialogs on the browser's own `dialog` element, which keeps the focus inside and closes with Escape.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { Icon } from "./icons.js";
import { Notices } from "./notices.js";

// `title` is its heading. `side`: as a panel at the edge instead of the middle.
export function Dialog({ title, side, wide, onClose, children }) {
  const element = useRef();
  useEffect(() => {
    const dialog = element.current;
    dialog.showModal();
    if (!dialog.querySelector("[autofocus]")) dialog.querySelector("form :is(input, select, textarea)")?.focus();
    return () => dialog.close(); // which gives the focus back
  }, []);
  const pressed = (event) => event.target === element.current && onClose(); // on the backdrop
  return html`
    <dialog ref=${element} class=${side ? "side" : wide ? "wide" : ""} aria-label=${title}
      onCancel=${(event) => { event.preventDefault(); onClose(); }} onMouseDown=${pressed}>
      <article>
        <header>
          <h2 title=${title}>${title}</h2>
          <button type="button" class="quiet" aria-label="Close" onClick=${onClose}><${Icon} name="close" /></button>
        </header>
        ${children}
      </article>
      <${Notices} />
    </dialog>
  `;
}

// A form in a dialog. `onSubmit` may fail: the dialog then stays and shows why. With `stays`, it also stays after a success.
export function FormDialog({ title, action, danger, wide, stays, disabled, onSubmit, onClose, children }) {
  const [state, setState] = useState({});
  async function submit(event) {
    event.preventDefault();
    setState({ busy: true });
    try {
      await onSubmit(new FormData(event.target));
      if (stays) setState({});
      else onClose();
    } catch (error) {
      setState({ error: error.message });
    }
  }
  return html`
    <${Dialog} title=${title} wide=${wide} onClose=${onClose}>
      <form onSubmit=${submit}>
        ${children}
        ${state.error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${state.error}</p>`}
        <footer>
          <button type="button" class="secondary" onClick=${onClose}>Cancel</button>
          <button type="submit" class=${danger ? "danger" : ""} aria-busy=${state.busy ? "true" : "false"} disabled=${state.busy || disabled}>
            ${action}
          </button>
        </footer>
      </form>
    <//>
  `;
}

// Ask before something that cannot be undone.
export const Confirm = ({ children, ...rest }) => html`<${FormDialog} danger ...${rest}><p>${children}</p><//>`;
