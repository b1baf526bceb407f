// The uploads panel. It shows progress, name conflicts, and uploads that a page reload interrupted.

import { html, useEffect, useState } from "../vendor/preact.js";
import { ActionButton } from "../parts/action.js";
import { FileButton } from "../parts/fields.js";
import { baseName, formatSize, plural } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { notifyError } from "../parts/notices.js";
import { filesOfInput } from "./files.js";
import { addUploads, remove, retry, watch } from "./queue.js";
import { abortUpload, unfinishedUploads } from "./transfer.js";

const SHOWN_MAX = 50;
const ORDER = { conflict: 0, failed: 0, running: 1, waiting: 2, done: 3 };

function Upload({ upload }) {
  const { key, file, state, sent, reason } = upload;
  const name = baseName(key);
  const texts = { waiting: "Waiting", done: "Done", conflict: "An object with this name already exists", failed: reason };
  return html`
    <li class=${state}>
      <span class="name" title=${key}>${name}</span>
      <span class="upload-actions">
        ${state === "conflict" && html`<button class="link" onClick=${() => retry(upload, true)}>Replace</button>`}
        ${state === "failed" && html`<button class="link" onClick=${() => retry(upload, upload.replaces)}>Try again</button>`}
        ${state !== "done" && html`<button class="quiet" aria-label=${`Remove ${name}`} onClick=${() => remove([upload])}><${Icon} name="close" /></button>`}
        ${state === "done" && html`<${Icon} name="check" />`}
      </span>
      ${state === "running"
        ? html`<progress value=${sent} max=${file.size || 1} aria-label=${name} /><small>${reason ? `${reason} Trying again…` : `${formatSize(sent)} of ${formatSize(file.size)}`}</small>`
        : html`<small>${texts[state]}</small>`}
    </li>
  `;
}

// Lists this browser's interrupted uploads. To resume one, the user must pick the file again; parts that were already
// uploaded are kept.
function InterruptedUploads({ running, onChange }) {
  const busy = new Set(running.map(({ bucket, key }) => `${bucket}/${key}`));
  const found = Object.entries(unfinishedUploads()).filter(([, { bucket, key }]) => !busy.has(`${bucket}/${key}`));
  const resume = (id, input) => {
    const { bucket, key } = unfinishedUploads()[id];
    const [chosen] = filesOfInput(input);
    if (!chosen) return;
    const [, , bytes, modified] = JSON.parse(id);
    if (chosen.file.size !== bytes || chosen.file.lastModified !== modified) {
      notifyError(new Error(`This is not the file that was being uploaded as ${baseName(key)}, or it has changed.`));
      return;
    }
    addUploads(bucket, "", [{ file: chosen.file, name: key }]);
  };
  return found.map(([id, { key, size: bytes }]) => html`
    <li key=${id} class="stopped">
      <span class="name" title=${key}>${baseName(key)}</span>
      <span class="upload-actions">
        <${FileButton} className="link" onFiles=${(input) => resume(id, input)}>Resume<//>
        <${ActionButton} class="quiet" aria-label=${`Discard ${baseName(key)}`} onRun=${() => abortUpload(id).then(onChange)}><${Icon} name="close" /><//>
      </span>
      <small>Interrupted, ${formatSize(bytes)}. Choose the same file to resume.</small>
    </li>
  `);
}

export function Uploads() {
  const [uploads, setUploads] = useState([]);
  const [isOpen, setOpen] = useState(true);
  useEffect(() => watch(setUploads), []);
  const busy = uploads.filter(({ state }) => state === "running" || state === "waiting");
  const stuck = uploads.filter(({ state }) => state === "conflict" || state === "failed");
  if (!uploads.length && !Object.keys(unfinishedUploads()).length) return null;

  const total = uploads.reduce((sum, { file }) => sum + file.size, 0);
  const sent = uploads.reduce((sum, upload) => sum + Math.min(upload.sent, upload.file.size), 0);
  const percent = total ? Math.floor((100 * sent) / total) : 0;
  const conflicts = stuck.filter(({ state }) => state === "conflict");
  let title = "Interrupted uploads";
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
        ${conflicts.length > 1 && html`<p><button class="link" onClick=${() => conflicts.forEach((upload) => retry(upload, true))}>Replace all ${conflicts.length}</button></p>`}
        <ul tabindex="0" aria-label="Files">
          ${shown.map((upload) => html`<${Upload} key=${upload.id} upload=${upload} />`)}
          ${uploads.length > SHOWN_MAX && html`<li><small>and ${plural(uploads.length - SHOWN_MAX, "file")} more</small></li>`}
          <${InterruptedUploads} running=${uploads} onChange=${() => setUploads((all) => [...all])} />
        </ul>
      `}
    </section>
  `;
}
