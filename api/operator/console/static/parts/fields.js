// Shared building blocks of pages: data loading, copy buttons, and empty and error states.

import { html, useCallback, useEffect, useRef, useState } from "../vendor/preact.js";
import { toSentence } from "./format.js";
import { Icon } from "./icons.js";

// Runs the async function `load`, and returns { data, error, reload }. It runs again when `keys` change, and every
// `every_ms` while the page is visible. The previous data stays visible during a reload, unless the first key changed:
// that key identifies what is being loaded.
export function useLoaded(load, keys, every_ms) {
  const [state, setState] = useState({});
  const [subject] = keys;
  const [round, setRound] = useState(0);
  useEffect(() => {
    const aborter = new AbortController();
    let timer;
    const run = async () => {
      try {
        const data = await load(aborter.signal);
        if (!aborter.signal.aborted) setState({ subject, data });
      } catch (error) {
        if (!aborter.signal.aborted) setState((known) => ({ subject, data: known.subject === subject ? known.data : undefined, error }));
      }
      if (every_ms && !aborter.signal.aborted) timer = setTimeout(wait, every_ms);
    };
    const wait = () => (document.hidden ? (timer = setTimeout(wait, every_ms)) : run());
    run();
    return () => {
      aborter.abort();
      clearTimeout(timer);
    };
  }, [...keys, round]);
  const { data, error } = state.subject === subject ? state : {};
  return { data, error, reload: useCallback(() => setRound((number) => number + 1), []) };
}

const reloaders = new Set();

// Reloads everything that `useCurrent` has loaded. Each form and each action calls this when it ends.
export const reloadCurrent = () => reloaders.forEach((reload) => reload());

// Calls `reload` after each form and each action.
export function useReload(reload) {
  useEffect(() => {
    reloaders.add(reload);
    return () => reloaders.delete(reload);
  }, [reload]);
}

// Like `useLoaded`, for data that a form or an action may change.
export function useCurrent(load, keys = [], every_ms = undefined) {
  const loaded = useLoaded(load, keys, every_ms);
  useReload(loaded.reload);
  return loaded;
}

// Renders `children(data)` once the data has loaded, below a warning if the latest reload has failed. Until then, it
// renders a loading indicator or the error.
export function WhenLoaded({ loaded, children }) {
  if (loaded.data !== undefined) {
    return html`${loaded.error && html`<${Problem} kind="warn" text=${`This may be out of date. ${loaded.error.message}`} />`}${children(loaded.data)}`;
  }
  if (!loaded.error) return html`<p class="empty" aria-busy="true">Loading…</p>`;
  return html`<${LoadError} error=${loaded.error} retry=${loaded.reload} />`;
}

export const LoadError = ({ error, retry }) => html`
  <div class="empty ${error.code === "AccessDenied" ? "denied" : ""}" role="alert">
    <${Icon} name="alert" />
    <strong>${error.code === "AccessDenied" ? "You do not have permission to view this" : "This could not be loaded"}</strong>
    <p>${error.message}</p>
    ${retry && error.code !== "AccessDenied" && html`<button class="secondary" onClick=${retry}>Try again</button>`}
  </div>
`;

export const Empty = ({ icon, title, children }) => html`
  <div class="empty"><${Icon} name=${icon} /><strong>${title}</strong>${children}</div>
`;

// An error box that lists objects. Each item has the object's `key` and an error `message`.
export const ObjectErrors = ({ title, items }) => html`
  <div class="problem" role="alert"><${Icon} name="alert" />
    <div>${title}<ul tabindex="0">${items.map(({ key, message }) => html`<li><strong>${key}</strong>: ${toSentence(message)}</li>`)}</ul></div>
  </div>
`;

// A button that copies `text`. Place it directly after the element that shows the text. With `quiet`, it shows only an
// icon.
export function CopyButton({ text, quiet }) {
  const [done, setDone] = useState(false);
  async function copy(event) {
    const shown = event.currentTarget.previousElementSibling;
    try {
      await navigator.clipboard.writeText(text);
    } catch { // browsers offer the clipboard API only over HTTPS
      if (shown.select) shown.select();
      else getSelection().selectAllChildren(shown);
      document.execCommand("copy");
    }
    setDone(true);
    setTimeout(setDone, 2000, false);
  }
  const name = done ? "Copied" : "Copy";
  return html`
    <button type="button" class=${quiet ? "quiet" : "secondary"} aria-label=${name} onClick=${copy}><${Icon} name=${done ? "check" : "copy"} />${!quiet && name}</button>
  `;
}

// A read-only field with a button that copies its text.
export const CopyField = ({ label, text }) => html`
  <label>${label}
    <span class="copy-field">
      <input readonly aria-label=${label} value=${text} onFocus=${(event) => event.target.select()} />
      <${CopyButton} text=${text} />
    </span>
  </label>
`;

// A button that opens the file picker. `onFiles` receives the input element.
export function FileButton({ className, multiple, folder, onFiles, children }) {
  const input = useRef();
  return html`
    <button type="button" class=${className} onClick=${() => input.current.click()}>${children}</button>
    <input type="file" hidden multiple=${multiple} webkitdirectory=${folder} ref=${input} onChange=${() => onFiles(input.current)} />
  `;
}

// Renders a message from the server as a sentence, with the text between backticks formatted as code.
export const ServerMessage = ({ text }) => html`<span>${toSentence(text).split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part))}</span>`;

// A box with an error message, or with a warning if `kind` is "warn".
export const Problem = ({ text, kind = "" }) => html`<p class="problem ${kind}" role=${kind ? "status" : "alert"}><${Icon} name="alert" /> <${ServerMessage} text=${text} /></p>`;

export const Badge = ({ kind = "", title, children }) => html`<span class="badge ${kind}" title=${title}>${children}</span>`;

export const Section = ({ title, children }) => html`<section class="card"><h2>${title}</h2>${children}</section>`;
