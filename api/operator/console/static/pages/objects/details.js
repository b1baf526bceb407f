// The details panel of an object: preview, metadata, tags, lock, versions and actions.

import { html, useState } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { ApiError, SSE_C_MESSAGE, bucketPath, callApi, hasPermission, objectPath, queryString } from "../../parts/api.js";
import { Dialog, FormDialog, openDialog, openForm } from "../../parts/dialog.js";
import { WhenLoaded, useCurrent } from "../../parts/fields.js";
import { baseName, formatSize, fullTime, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Field } from "../../parts/inputs.js";
import { Tags } from "../../parts/tags.js";
import { Chunks } from "./chunks.js";
import { Deletion } from "./deletion.js";
import { DownloadButton } from "./download.js";
import { describeEncryption } from "../encryption.js";
import { Bypass, ObjectLock } from "../settings/locks.js";
import { listVersions } from "./losses.js";
import { Preview } from "./preview.js";
import { Rename } from "./rename.js";
import { restoreVersion } from "./restoration.js";
import { Share } from "./share.js";

const VERSIONS_SHOWN = 1000;

function VersionDeletion({ bucket, entry, onClose }) {
  const [mayBypass, setMayBypass] = useState(false);
  const remove = (form) => callApi("DELETE", objectPath(bucket, entry.key) + queryString({ version: entry.version_id, bypass: form.get("bypass") && "true" })).catch((error) => {
    if (error.code === "ObjectLocked" && error.message.includes("governance")) setMayBypass(true);
    throw error;
  });
  return html`
    <${FormDialog} danger title="Delete a version" action="Delete permanently" onSubmit=${remove} onClose=${onClose}>
      <p>The version of ${fullTime(entry.created)} will be permanently deleted, unless a snapshot or the history contains it.</p>
      ${mayBypass && html`<${Bypass} />`}
    <//>
  `;
}

// `onShowChunks` is set only for an administrator.
function Versions({ bucket, objectKey, may, onShowChunks }) {
  const versions = useCurrent((signal) => listVersions(bucket, objectKey, signal, VERSIONS_SHOWN), [objectKey]);
  const item = (entry, name = `the version of ${fullTime(entry.created)}`) => html`
    <li key=${entry.version_id}>
      <span>${fullTime(entry.created)}
        <small>${entry.delete_marker ? "Deleted" : formatSize(entry.size)}${entry.latest && !entry.delete_marker ? ", current" : ""}</small></span>
      ${!entry.delete_marker && html`
        ${!entry.latest && may("write") && html`<${ActionButton} class="quiet" aria-label=${`Restore ${name}`} title="Restore" onRun=${() => restoreVersion(bucket, entry)}><${Icon} name="restore" /><//>`}
        ${onShowChunks && html`<button class="quiet" aria-label=${`Show the chunks of ${name}`} title="Show the chunks" onClick=${() => onShowChunks(entry.version_id)}><${Icon} name="disk" /></button>`}
        <${DownloadButton} bucket=${bucket} objectKey=${objectKey} version=${entry.version_id} label=${`Download ${name}`} />
      `}
      ${may("delete_versions") && html`
        <button class="quiet" aria-label=${`Delete ${name} permanently`} title="Delete permanently" onClick=${() => openDialog(VersionDeletion, { bucket, entry })}><${Icon} name="trash" /></button>
      `}
    </li>
  `;
  return html`
    <section>
      <h3>Versions</h3>
      <${WhenLoaded} loaded=${versions}>${(found) => html`<ul class="versions">${found.map((entry) => item(entry))}</ul>`}<//>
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

function Archived({ about: { bucket, key, version_id: version } }) {
  const open = () => openForm({
    title: "Restore from the archive",
    action: "Restore",
    fieldOf: "days",
    fields: html`<${Field} label="Days to keep the object readable" type="number" name="days" min="1" max="30000" value="7" required />`,
    onSubmit: (form) => callApi("POST", bucketPath(bucket, `/restore${queryString({ key, version: version ?? undefined, days: form.get("days") })}`)),
  });
  return html`<p class="preview none">This object is archived. <button class="secondary" onClick=${open}>Restore it</button></p>`;
}

export function ObjectProperties({ about }) {
  const own = Object.entries({ ...about.headers, ...about.metadata });
  const shown = [...PROPERTIES.map(([name, getValue]) => [name, getValue(about)]), ...own].filter(([, value]) => value);
  return html`<dl class="facts">${shown.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

// `previous` and `next` are callbacks that open the adjacent objects in the folder, if there are any. `may(action)` says
// whether the user may read, write or delete.
export function Details({ session, bucket, objectKey, versioned, may, previous, next, onClose }) {
  const showChunks = hasPermission(session, "RunChecks") && ((version) => openDialog(Chunks, { bucket, objectKey, version }));
  const about = useCurrent(async (signal) => {
    try {
      return await callApi("GET", `${objectPath(bucket, objectKey)}?metadata`, undefined, { signal });
    } catch (error) {
      if (error instanceof ApiError && error.status === 404) return null; // the object is deleted, but may have previous versions
      throw error;
    }
  }, [bucket, objectKey]);
  const hasCustomerKey = about.data?.encryption?.mode === "SSE-C";
  const needsRestore = about.data?.archived && !about.data.restored_until;
  const openDeletion = () => openDialog(Deletion, { bucket, chosen: { keys: [objectKey], prefixes: [], without: new Set() }, onDone: () => versioned || onClose() });
  return html`
    <${Dialog} side title=${baseName(objectKey)} onClose=${onClose}>
      ${(previous || next) && html`
        <div class="actions">
          <button class="secondary" disabled=${!previous} onClick=${previous}>Previous</button>
          <button class="secondary" disabled=${!next} onClick=${next}>Next</button>
        </div>
      `}
      <${WhenLoaded} loaded=${about}>${(found) => (found ? html`
        ${needsRestore && html`<${Archived} about=${found} />`}
        ${!needsRestore && (hasCustomerKey ? html`<p class="preview none">${SSE_C_MESSAGE}</p>` : html`<${Preview} key=${found.revision} bucket=${bucket} entry=${found} />`)}
        <div class="actions">
          <${DownloadButton} bucket=${bucket} objectKey=${objectKey} disabled=${hasCustomerKey || needsRestore} />
          <button class="secondary" disabled=${hasCustomerKey} onClick=${() => openDialog(Share, { session, bucket, name: objectKey })}><${Icon} name="share" /> Share</button>
          ${may("write") && may("delete") && html`<button class="secondary" onClick=${() => openDialog(Rename, { bucket, from: objectKey, onDone: onClose })}><${Icon} name="edit" /> Rename</button>`}
          ${may("delete") && html`<button class="secondary" onClick=${openDeletion}><${Icon} name="trash" /> Delete</button>`}
        </div>
        <${ObjectProperties} about=${found} />
        <section><h3>Tags</h3><${Tags} bucket=${bucket} objectKey=${objectKey} /></section>
        <${ObjectLock} about=${found} onChange=${about.reload} />
        ${showChunks && html`<section><h3>Chunks</h3><button class="secondary" onClick=${() => showChunks()}>Show and verify the chunks</button></section>`}
      ` : html`<p class="empty">This object is deleted.</p>`)}<//>
      ${versioned && html`<${Versions} bucket=${bucket} objectKey=${objectKey} may=${may} onShowChunks=${showChunks} />`}
    <//>
  `;
}
