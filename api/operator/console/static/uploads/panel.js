// The uploads at the edge of the page: progress, names that are in use, and those that a reload has stopped.

import { html, useEffect, useState } from "../vendor/preact.js";
import { FileButton } from "../parts/fields.js";
import { lastName, plural, size } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { failed } from "../parts/notices.js";
import { filesOfInput } from "./files.js";
import { addUploads, remove, retry, watch } from "./queue.js";
import { abandon, started } from "./transfer.js";

const SHOWN_MAX = 50;
const ORDER = { taken: 0, failed: 0, running: 1, waiting: 2, done: 3 };

function Upload({ upload }) {
  const { key, file, state, sent, reason } = upload;
  const name = lastName(key);
  const texts = { waiting: "Waiting", done: "Done", taken: "There is a file with this name", failed: reason };
  return html`
    <li class=${state}>
      <span class="name" title=${key}>${name}</span>
      <span class="acts">
        ${state === "taken" && html`<button class="link" onClick=${() => retry(upload, true)}>Replace</button>`}
        ${state === "failed" && html`<button class="link" onClick=${() => retry(upload, upload.replaces)}>Try again</button>`}
        ${state !== "done" && html`<button class="quiet" aria-label=${`Remove ${name}`} onClick=${() => remove([upload])}><${Icon} name="close" /></button>`}
        ${state === "done" && html`<${Icon} name="check" />`}
      </span>
      ${state === "running"
        ? html`<progress value=${sent} max=${file.size || 1} aria-label=${name} /><small>${reason ? `${reason} Trying again…` : `${size(sent)} of ${size(file.size)}`}</small>`
        : html`<small>${texts[state]}</small>`}
    </li>
  `;
}

// Uploads of this browser that no page continues. The browser needs the file again; the parts that are stored stay.
function Stopped({ running }) {
  const [, redraw] = useState(0);
  const busy = new Set(running.map(({ bucket, key }) => `${bucket}/${key}`));
  const found = Object.entries(started()).filter(([, { bucket, key }]) => !busy.has(`${bucket}/${key}`));
  const resume = (id, input) => {
    const { bucket, key } = started()[id];
    const [chosen] = filesOfInput(input);
    if (!chosen) return;
    const [, , bytes, modified] = JSON.parse(id);
    if (chosen.file.size !== bytes || chosen.file.lastModified !== modified) {
      failed(new Error(`This is not the file that was being uploaded as ${lastName(key)}, or it has changed.`));
      return;
    }
    addUploads(bucket, "", [{ file: chosen.file, name: key }]);
  };
  const discard = (id) => abandon(id).then(() => redraw((number) => number + 1), failed);
  return found.map(([id, { key, size: bytes }]) => html`
    <li key=${id} class="stopped">
      <span class="name" title=${key}>${lastName(key)}</span>
      <span class="acts">
        <${FileButton} className="link" onFiles=${(input) => resume(id, input)}>Continue<//>
        <button class="quiet" aria-label=${`Discard ${lastName(key)}`} onClick=${() => discard(id)}><${Icon} name="close" /></button>
      </span>
      <small>Stopped, ${size(bytes)}. Choose the same file to continue.</small>
    </li>
  `);
}

export function Uploads() {
  const [uploads, setUploads] = useState([]);
  const [isOpen, setOpen] = useState(true);
  useEffect(() => watch(setUploads), []);
  const busy = uploads.filter(({ state }) => state === "running" || state === "waiting");
  const stuck = uploads.filter(({ state }) => state === "taken" || state === "failed");
  useEffect(() => {
    if (!busy.length) return undefined;
    const ask = (event) => event.preventDefault();
    addEventListener("beforeunload", ask);
    return () => removeEventListener("beforeunload", ask);
  }, [busy.length > 0]);
  if (!uploads.length && !Object.keys(started()).length) return null;

  const total = uploads.reduce((sum, { file }) => sum + file.size, 0);
  const sent = uploads.reduce((sum, upload) => sum + Math.min(upload.sent, upload.file.size), 0);
  const percent = total ? Math.floor((100 * sent) / total) : 0;
  const taken = stuck.filter(({ state }) => state === "taken");
  let title = "Stopped uploads";
  if (busy.length) title = `Uploading ${plural(busy.length, "file")}, ${percent} %`;
  else if (stuck.length) title = `${plural(stuck.length, "file")} not uploaded`;
  else if (uploads.length) title = `${plural(uploads.length, "file")} uploaded`;
  const shown = [...uploads].sort((a, b) => ORDER[a.state] - ORDER[b.state]).slice(0, SHOWN_MAX);
  return html`
    <section class="uploads" aria-label="Uploads">
      <header>
        <button class="quiet" aria-expanded=${isOpen ? "true" : "false"} onClick=${() => setOpen(!isOpen)}><strong role="status">${title}</strong></button>
        ${!busy.length && uploads.length > 0 && html`<button class="quiet" aria-label="Close" onClick=${() => remove(uploads)}><${Icon} name="close" /></button>`}
      </header>
      ${isOpen && html`
        ${taken.length > 1 && html`<p><button class="link" onClick=${() => taken.forEach((upload) => retry(upload, true))}>Replace all ${taken.length}</button></p>`}
        <ul>
          ${shown.map((upload) => html`<${Upload} key=${upload.id} upload=${upload} />`)}
          ${uploads.length > SHOWN_MAX && html`<li><small>and ${plural(uploads.length - SHOWN_MAX, "file")} more</small></li>`}
          <${Stopped} running=${uploads} />
        </ul>
      `}
    </section>
  `;
}
