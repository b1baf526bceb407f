// Short messages at the edge of the page. Screen readers read them when they appear.

import { html, useEffect, useState } from "../vendor/preact.js";
import { Icon } from "./icons.js";

const SHOWN_MS = 5000;

let notices = [];
const watchers = new Set();
let last = 0;

const change = (next) => {
  notices = next;
  watchers.forEach((watcher) => watcher(notices));
};
const remove = (id) => change(notices.filter((notice) => notice.id !== id));

// Say that something is done. Errors stay until they are closed.
export function notify(text, kind = "good") {
  const id = (last += 1);
  change([...notices.slice(-3), { id, text, kind }]);
  if (kind === "good") setTimeout(remove, SHOWN_MS, id);
}

export const failed = (error) => {
  if (error.name !== "AbortError" && error.status !== 401) notify(error.message, "bad");
};

// Each open dialog has them too, because it covers all else. It leaves out earlier ones, which would hide its buttons.
export function Notices() {
  const [shown, setShown] = useState(notices);
  const [earlier] = useState(last);
  useEffect(() => {
    watchers.add(setShown);
    return () => watchers.delete(setShown);
  }, []);
  return html`
    <div class="notices" role="status" aria-live="polite">
      ${shown.filter(({ id }) => id > earlier).map(({ id, text, kind }) => html`
        <div key=${id} class="notice ${kind}">
          <${Icon} name=${kind === "bad" ? "alert" : "check"} />
          <span>${text}</span>
          <button class="quiet" aria-label="Close message" onClick=${() => remove(id)}><${Icon} name="close" /></button>
        </div>
      `)}
    </div>
  `;
}
