// Small pieces of pages: loading data, text to copy, empty and failed states.

import { html, useCallback, useEffect, useRef, useState } from "../vendor/preact.js";
import { sentence } from "./format.js";
import { Icon } from "./icons.js";

// { data, error, reload } of an asynchronous function. It runs again when `keys` change, and what was loaded stays until
// then, unless it is about something else: that is what the first key tells. `every_ms`: also after this time, while the
// page is visible.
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

// What stands for a page or section that has no data yet.
export function Waiting({ loaded, children }) {
  if (loaded.data !== undefined) return children(loaded.data);
  if (!loaded.error) return html`<p class="empty" aria-busy="true">Loading…</p>`;
  return html`<${Problem} error=${loaded.error} retry=${loaded.reload} />`;
}

export const Problem = ({ error, retry }) => html`
  <div class="empty ${error.code === "AccessDenied" ? "denied" : ""}" role="alert">
    <${Icon} name="alert" />
    <strong>${error.code === "AccessDenied" ? "Your key has no right to see this" : "This could not be loaded"}</strong>
    <p>${error.message}</p>
    ${retry && error.code !== "AccessDenied" && html`<button class="secondary" onClick=${retry}>Try again</button>`}
  </div>
`;

export const Empty = ({ icon, title, children }) => html`
  <div class="empty"><${Icon} name=${icon} /><strong>${title}</strong>${children}</div>
`;

// A list of objects, each with a `key` and a `message` that says what is wrong with it.
export const Problems = ({ title, items }) => html`
  <div class="problem" role="alert"><${Icon} name="alert" />
    <div>${title}<ul tabindex="0">${items.map(({ key, message }) => html`<li><strong>${key}</strong>: ${sentence(message)}</li>`)}</ul></div>
  </div>
`;

// It follows the element that shows the text. `quiet`: only an icon.
export function CopyButton({ text, quiet }) {
  const [done, setDone] = useState(false);
  async function copy(event) {
    const shown = event.currentTarget.previousElementSibling;
    try {
      await navigator.clipboard.writeText(text);
    } catch { // without HTTPS, browsers have no clipboard for scripts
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

// A text with a button that copies it.
export const Copied = ({ label, text }) => html`
  <label>${label}
    <span class="copied">
      <input readonly aria-label=${label} value=${text} onFocus=${(event) => event.target.select()} />
      <${CopyButton} text=${text} />
    </span>
  </label>
`;

// A button that lets somebody choose files. `onFiles` gets the input.
export function FileButton({ className, multiple, folder, onFiles, children }) {
  const input = useRef();
  return html`
    <button type="button" class=${className} onClick=${() => input.current.click()}>${children}</button>
    <input type="file" hidden multiple=${multiple} webkitdirectory=${folder} ref=${input} onChange=${() => onFiles(input.current)} />
  `;
}

// A message of the server, with its commands as code.
export const Sentence = ({ text }) => html`<span>${sentence(text).split("`").map((part, at) => (at % 2 ? html`<code>${part}</code>` : part))}</span>`;

export const Badge = ({ kind = "", title, children }) => html`<span class="badge ${kind}" title=${title}>${children}</span>`;

export const Section = ({ title, children }) => html`<section class="card"><h2>${title}</h2>${children}</section>`;
