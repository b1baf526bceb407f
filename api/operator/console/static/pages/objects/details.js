// The details panel of an object: preview, metadata, tags, lock, versions and actions.

import { html, useState } from "../../vendor/preact.js";
import { ApiError, SSE_C_MESSAGE, bucketPath, callApi, copyHeaders, download, getReadableMetadata, hasPermission, objectPath, queryString } from "../../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../../parts/dialog.js";
import { WhenLoaded, useLoaded } from "../../parts/fields.js";
import { baseName, formatSize, fullTime, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify, notifyError } from "../../parts/notices.js";
import { Tags } from "../../parts/tags.js";
import { Chunks } from "./chunks.js";
import { Deletion } from "./deletion.js";
import { describeEncryption } from "../encryption.js";
import { Bypass, ObjectLock } from "../settings/locks.js";
import { Preview } from "./preview.js";
import { Rename } from "./rename.js";
import { Share } from "./share.js";

const VERSIONS_MAX = 1000;


// `onShowChunks` is set only for an administrator.
function Versions({ bucket, objectKey, onChange, onShowChunks }) {
  const [chosen, setChosen] = useState(null);
  const versions = useLoaded(async (signal) => {
    const path = bucketPath(bucket, `/versions${queryString({ prefix: objectKey, limit: VERSIONS_MAX })}`);
    return (await callApi("GET", path, undefined, { signal })).versions.filter(({ key }) => key === objectKey);
  }, [bucket, objectKey]);
  const changed = () => {
    versions.reload();
    onChange();
  };
  async function restore(entry) {
    try { // restores the version by copying it over the current one
      const headers = { ...copyHeaders(await getReadableMetadata(bucket, objectKey, entry.version_id)), "x-copy-source-version": entry.version_id };
      await callApi("PUT", objectPath(bucket, objectKey), undefined, { headers });
      notify(`The version of ${fullTime(entry.created)} was restored.`);
      changed();
    } catch (error) {
      notifyError(error);
    }
  }
  const remove = async (form) => {
    try {
      await callApi("DELETE", objectPath(bucket, objectKey) + queryString({ version: chosen.version_id, bypass: form.get("bypass") && "true" }));
    } catch (error) {
      if (error.code === "ObjectLocked" && error.message.includes("governance")) setChosen({ ...chosen, mayBypass: true });
      throw error;
    }
    changed();
  };
  return html`
    <section>
      <h3>Versions</h3>
      <${WhenLoaded} loaded=${versions}>${(found) => html`
        <ul class="versions">
          ${found.map((entry) => html`
            <li key=${entry.version_id}>
              <span>${fullTime(entry.created)}
                <small>${entry.delete_marker ? "Deleted" : formatSize(entry.size)}${entry.latest && !entry.delete_marker ? ", current" : ""}</small></span>
              ${!entry.delete_marker && html`
                ${!entry.latest && html`<button class="quiet" aria-label=${`Restore the version of ${fullTime(entry.created)}`} title="Restore" onClick=${() => restore(entry)}><${Icon} name="restore" /></button>`}
                ${onShowChunks && html`<button class="quiet" aria-label=${`Show the chunks of the version of ${fullTime(entry.created)}`} title="Show the chunks" onClick=${() => onShowChunks(entry.version_id)}><${Icon} name="disk" /></button>`}
                <button class="quiet" aria-label=${`Download the version of ${fullTime(entry.created)}`} title="Download" onClick=${() => download(bucket, objectKey, entry.version_id).catch(notifyError)}><${Icon} name="download" /></button>
              `}
              <button class="quiet" aria-label=${`Delete the version of ${fullTime(entry.created)} permanently`} title="Delete permanently" onClick=${() => setChosen(entry)}><${Icon} name="trash" /></button>
            </li>
          `)}
        </ul>
      `}<//>
      ${chosen && html`
        <${Confirm} title="Delete a version" action="Delete permanently" onSubmit=${remove} onClose=${() => setChosen(null)}>
          The version of ${fullTime(chosen.created)} will be permanently deleted, unless a snapshot or the history contains it.
          ${chosen.mayBypass && html`<${Bypass} />`}
        <//>
      `}
    </section>
  `;
}

const PROPERTIES = [
  ["Size", ({ size: bytes }) => formatSize(bytes) + (bytes >= 1024 ? ` (${plural(bytes, "byte")})` : "")],
  ["Type", ({ content_type }) => content_type],
  ["Changed", ({ created }) => fullTime(created)],
  ["Storage class", (about) => about.storage_class],
  ["Encryption", ({ encryption }) => encryption && describeEncryption(encryption)],
  ["Replication", ({ replication }) => replication?.toLowerCase()],
  ["Restored until", ({ restored_until: until }) => until && fullTime(until)],
  ["SHA-256", ({ sha256 }) => sha256],
  ["ETag", ({ etag }) => etag],
];

function Archived({ about: { bucket, key, version_id: version }, onChange }) {
  const [isDialogOpen, setDialogOpen] = useState(false);
  const restore = (form) => callApi("POST", bucketPath(bucket, `/restore${queryString({ key, version: version ?? undefined, days: form.get("days") })}`)).then(onChange);
  return html`
    <p class="preview none">This object is archived. <button class="secondary" onClick=${() => setDialogOpen(true)}>Restore it</button></p>
    ${isDialogOpen && html`
      <${FormDialog} title="Restore from the archive" action="Restore" onSubmit=${restore} onClose=${() => setDialogOpen(false)}>
        <label>Days to keep the object readable<input type="number" name="days" min="1" max="30000" defaultValue="7" required /></label>
      <//>
    `}
  `;
}

export function ObjectProperties({ about }) {
  const own = Object.entries({ ...about.headers, ...about.metadata });
  const shown = [...PROPERTIES.map(([name, getValue]) => [name, getValue(about)]), ...own].filter(([, value]) => value);
  return html`<dl class="facts">${shown.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

// `previous` and `next` are callbacks that open the adjacent objects in the folder, if there are any.
export function Details({ session, bucket, objectKey, versioned, previous, next, onChange, onClose }) {
  const [dialog, setDialog] = useState(null);
  const [chunksOf, setChunksOf] = useState(null);
  const showChunks = hasPermission(session, "RunChecks") && ((version) => setChunksOf({ version }));
  const about = useLoaded(async (signal) => {
    try {
      return await callApi("GET", `${objectPath(bucket, objectKey)}?metadata`, undefined, { signal });
    } catch (error) {
      if (error instanceof ApiError && error.status === 404) return null; // the object is deleted, but may have previous versions
      throw error;
    }
  }, [bucket, objectKey]);
  const hasCustomerKey = about.data?.encryption?.mode === "SSE-C";
  const needsRestore = about.data?.archived && !about.data.restored_until;
  const changed = () => {
    about.reload();
    onChange();
  };
  return html`
    <${Dialog} side title=${baseName(objectKey)} onClose=${onClose}>
      ${(previous || next) && html`
        <div class="actions">
          <button class="secondary" disabled=${!previous} onClick=${previous}>Previous</button>
          <button class="secondary" disabled=${!next} onClick=${next}>Next</button>
        </div>
      `}
      <${WhenLoaded} loaded=${about}>${(found) => (found ? html`
        ${needsRestore && html`<${Archived} about=${found} onChange=${about.reload} />`}
        ${!needsRestore && (hasCustomerKey ? html`<p class="preview none">${SSE_C_MESSAGE}</p>` : html`<${Preview} key=${found.revision} bucket=${bucket} entry=${found} />`)}
        <div class="actions">
          <button disabled=${hasCustomerKey || needsRestore} onClick=${() => download(bucket, objectKey).catch(notifyError)}><${Icon} name="download" /> Download</button>
          <button class="secondary" disabled=${hasCustomerKey} onClick=${() => setDialog("share")}><${Icon} name="share" /> Share</button>
          <button class="secondary" onClick=${() => setDialog("rename")}><${Icon} name="edit" /> Rename</button>
          <button class="secondary" onClick=${() => setDialog("delete")}><${Icon} name="trash" /> Delete</button>
        </div>
        <${ObjectProperties} about=${found} />
        <section><h3>Tags</h3><${Tags} bucket=${bucket} objectKey=${objectKey} /></section>
        <${ObjectLock} about=${found} onChange=${about.reload} />
        ${showChunks && html`<section><h3>Chunks</h3><button class="secondary" onClick=${() => showChunks()}>Show and verify the chunks</button></section>`}
      ` : html`<p class="empty">This object is deleted.</p>`)}<//>
      ${versioned && html`<${Versions} key=${about.data?.revision} bucket=${bucket} objectKey=${objectKey} onChange=${changed} onShowChunks=${showChunks} />`}
      ${chunksOf && html`<${Chunks} bucket=${bucket} objectKey=${objectKey} version=${chunksOf.version} onClose=${() => setChunksOf(null)} />`}
      ${dialog === "share" && html`<${Share} session=${session} bucket=${bucket} name=${objectKey} onClose=${() => setDialog(null)} />`}
      ${dialog === "rename" && html`<${Rename} bucket=${bucket} from=${objectKey} versioned=${versioned} onDone=${onChange} onRenamed=${onClose} onClose=${() => setDialog(null)} />`}
      ${dialog === "delete" && html`
        <${Deletion} bucket=${bucket} chosen=${{ keys: [objectKey], prefixes: [] }} versioned=${versioned}
          onDone=${changed} onClose=${() => { setDialog(null); if (!versioned) onClose(); }} />
      `}
    <//>
  `;
}
