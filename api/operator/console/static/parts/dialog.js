// Dialogs built on the native `dialog` element, which traps the focus. Escape, Back and the close button close a dialog,
// after a question if it holds a draft or a secret. A click beside it closes it only if it holds neither.

import { html, useLayoutEffect, useRef, useState } from "../vendor/preact.js";
import { Form } from "./form.js";
import { Icon } from "./icons.js";
import { Notices } from "./notices.js";
import { interceptBack } from "./route.js";
import { findQuestion, mayDrop, useGuard } from "./unsaved.js";

// A modal dialog. With `side`, it is a panel at the edge of the window, which Back closes by leaving its address,
// unless `routed` is false. With `secret`, it shows something that the user cannot see again.
export function Dialog({ title, side, routed = side, wide, secret, onClose, children }) {
  const element = useRef();
  const dismiss = useRef();
  dismiss.current = () => mayDrop(element.current) && onClose();
  useGuard(element, () => secret && "The secret is shown only once. Close it anyway?");
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog.showModal();
    if (!dialog.querySelector("[autofocus]")) dialog.querySelector("form :is(input, select, textarea)")?.focus();
    const releaseBack = routed ? undefined : interceptBack(() => dismiss.current());
    return () => {
      releaseBack?.();
      dialog.close(); // closing returns the focus to the previous element
    };
  }, []);
  function cancelled(event) {
    if (event.target !== element.current) return; // the event of a file picker
    event.preventDefault();
    dismiss.current();
  }
  // A browser closes a dialog at the second Escape in a row, even if the page objects.
  const reopen = ({ target }) => target.isConnected && target.showModal();
  // The target is the dialog itself only for a click on the backdrop. A double click on the opening button ends there too.
  function closeOnBackdrop({ target, detail }) {
    if (target === element.current && detail < 2 && !findQuestion(target) && !target.querySelector("button[aria-busy=true]")) onClose();
  }
  return html`
    <dialog ref=${element} class=${side ? "side" : wide ? "wide" : ""} aria-label=${title} onCancel=${cancelled} onClose=${reopen} onMouseDown=${closeOnBackdrop}>
      <article>
        <header>
          <h2 title=${title}>${title}</h2>
          <button type="button" class="quiet" aria-label="Close" onClick=${() => dismiss.current()}><${Icon} name="close" /></button>
        </header>
        ${children}
      </article>
      <${Notices} />
    </dialog>
  `;
}

// A dialog with a `Form`, which gets the other properties. It closes after a success, unless it has `stays`.
export function FormDialog({ title, wide, stays, onDone, onClose, ...form }) {
  function done(result) {
    if (!stays) onClose();
    onDone?.(result);
  }
  const buttons = ({ submit }) => html`<footer><button type="button" class="secondary" onClick=${onClose}>Cancel</button>${submit}</footer>`;
  return html`<${Dialog} title=${title} wide=${wide} onClose=${onClose}><${Form} closes=${!stays} buttons=${buttons} onDone=${done} ...${form} /><//>`;
}

// A confirmation dialog for an action that cannot be undone.
export const Confirm = ({ children, ...rest }) => html`<${FormDialog} danger ...${rest}><p>${children}</p><//>`;

// A dialog that shows a new secret.
export const SecretDialog = ({ children, ...rest }) => html`
  <${Dialog} secret ...${rest}>${children}<footer><button onClick=${rest.onClose}>I have saved it</button></footer><//>
`;

// ---- dialogs that an event handler opens

let setOpened = () => {};
let lastKey = 0;

// Shows the dialog component `View` with `props` and an `onClose`, until it closes or the route changes.
export function openDialog(View, props) {
  const key = (lastKey += 1);
  const onClose = () => {
    setOpened((all) => all.filter((one) => one.key !== key));
    props.onClose?.();
  };
  setOpened((all) => [...all, html`<${View} key=${key} ...${props} onClose=${onClose} />`]);
}

// Opens a `FormDialog` with `fields` as its content.
export const openForm = ({ fields, ...props }) => openDialog(FormDialog, { ...props, children: fields });

// Opens a `Confirm` with `text` as its content.
export const openConfirm = ({ text, ...props }) => openDialog(Confirm, { ...props, children: text });

// Renders the dialogs of `openDialog`.
export function Dialogs({ route }) {
  const [opened, set] = useState([]);
  setOpened = set;
  useLayoutEffect(() => set([]), [route]);
  return opened;
}
