// Toast messages at the bottom of the page. Screen readers announce them when they appear.

import { html, useEffect, useRef, useState } from "../vendor/preact.js";
import { Icon } from "./icons.js";

const SHOWN_MS = 5000;

let notices = [];
const watchers = new Set();
let lastId = 0;

const setNotices = (next) => {
  notices = next;
  watchers.forEach((watcher) => watcher(notices));
};
const remove = (id) => setNotices(notices.filter((notice) => notice.id !== id));

// Shows a toast message. Success messages disappear automatically, and errors stay until the user closes them. With
// `retry`, the message has a button that calls it.
export function notify(text, kind = "good", retry = undefined) {
  const id = (lastId += 1);
  setNotices([...notices.slice(-3), { id, text, kind, retry }]);
  if (kind === "good") setTimeout(remove, SHOWN_MS, id);
}

export const notifyError = (error) => {
  if (error.name !== "AbortError" && error.status !== 401) notify(error.message, "bad");
};

// Moves the messages to the top of the window while they would cover the control that has the focus.
function avoidFocus(messages) {
  messages.classList.remove("raised");
  const [own, focused] = [messages, document.activeElement].map((element) => element.getBoundingClientRect());
  const overlaps = own.top < focused.bottom && focused.top < own.bottom && own.left < focused.right && focused.left < own.right;
  if (overlaps && focused.top > innerHeight / 2 && !messages.contains(document.activeElement)) messages.classList.add("raised");
}

// Renders the toast messages. Each open dialog renders them too, because it covers the page. A dialog omits messages
// from before it opened, which would hide its buttons.
export function Notices() {
  const [shown, setShown] = useState(notices);
  const [earlier] = useState(lastId);
  const element = useRef();
  useEffect(() => {
    const messages = element.current; // the ref is cleared before the listener is removed
    const onKey = () => avoidFocus(messages);
    watchers.add(setShown);
    document.addEventListener("keyup", onKey);
    return () => {
      watchers.delete(setShown);
      document.removeEventListener("keyup", onKey);
    };
  }, []);
  return html`
    <div class="notices" role="status" aria-live="polite" ref=${element}>
      ${shown.filter(({ id }) => id > earlier).map(({ id, text, kind, retry }) => html`
        <div key=${id} class="notice ${kind}">
          <${Icon} name=${kind === "bad" ? "alert" : "check"} />
          <span>${text}</span>
          ${retry && html`<button class="secondary" onClick=${() => { remove(id); retry(); }}>Try again</button>`}
          <button class="quiet" aria-label="Close message" onClick=${() => remove(id)}><${Icon} name="close" /></button>
        </div>
      `)}
    </div>
  `;
}
