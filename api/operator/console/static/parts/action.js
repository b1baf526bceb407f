// Runs what the user has confirmed: once at a time, with a message about its result, and with a reload afterwards.

import { html, useRef, useState } from "../vendor/preact.js";
import { reloadCurrent } from "./fields.js";
import { notify } from "./notices.js";

// Returns whether the same request may succeed later.
export const isTransient = (error) => error.status === 0 || error.status >= 500;

// Returns { run, isBusy }. `run(work)` calls the async function `work`, unless the previous call is still running.
export function useAction() {
  const isRunning = useRef(false); // a second click can arrive before the next render
  const [isBusy, setBusy] = useState(false);
  async function run(work) {
    if (isRunning.current) return;
    isRunning.current = true;
    setBusy(true);
    try {
      await work();
    } finally {
      isRunning.current = false;
      setBusy(false);
      reloadCurrent(); // also after a failure, because a part of the work may be done
    }
  }
  return { run, isBusy };
}

// The attributes of a button whose work is running. `disabled` would take the keyboard focus away from it.
export const busyAttributes = (isBusy) => (isBusy ? { "aria-busy": "true", "aria-disabled": "true" } : {});

// A button for an action that needs no question. `notice` is the message after a success. The message after a transient
// failure has a button that calls the same `onRun` again.
export function ActionButton({ onRun, notice, children, ...attributes }) {
  const { run, isBusy } = useAction();
  const start = () => run(async () => {
    try {
      await onRun();
      if (notice) notify(notice);
    } catch (error) {
      if (error.name !== "AbortError" && error.status !== 401) notify(error.message, "bad", isTransient(error) && start);
    }
  });
  // `detail` is 2 for the second click of a double click, which may arrive after the action has ended.
  return html`<button type="button" ...${attributes} ...${busyAttributes(isBusy)} onClick=${(event) => event.detail < 2 && start()}>${children}</button>`;
}
