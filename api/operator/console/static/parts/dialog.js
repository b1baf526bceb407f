// Dialogs built on the native `dialog` element, which traps the focus and closes on Escape.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { Icon } from "./icons.js";
import { Notices } from "./notices.js";

// A modal dialog. With `side`, it is a panel at the edge of the window instead of a box in the centre.
export function Dialog({ title, side, wide, onClose, children }) {
  const element = useRef();
  useEffect(() => {
    const dialog = element.current;
    dialog.showModal();
    if (!dialog.querySelector("[autofocus]")) dialog.querySelector("form :is(input, select, textarea)")?.focus();
    return () => dialog.close(); // closing returns the focus to the previous element
  }, []);
  const closeOnBackdrop = (event) => event.target === element.current && onClose(); // the target is the dialog itself only for a click on the backdrop
  return html`
    <dialog ref=${element} class=${side ? "side" : wide ? "wide" : ""} aria-label=${title}
      onCancel=${(event) => { event.preventDefault(); onClose(); }} onMouseDown=${closeOnBackdrop}>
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

// A dialog with a form. If `onSubmit` throws, the dialog stays open and shows the error. With `stays`, it also stays
// open after a success.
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

// A confirmation dialog for an action that cannot be undone.
export const Confirm = ({ children, ...rest }) => html`<${FormDialog} danger ...${rest}><p>${children}</p><//>`;
