// The panel of one object: preview, what is known about it, tags, lock, versions, and what can be done with it.

import { html, useState } from "../../vendor/preact.js";
import { CUSTOMER_KEY, Failure, bucketPath, call, copyHeaders, download, objectPath, query, readable } from "../../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../../parts/dialog.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { fullTime, lastName, plural, size } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { failed, notify } from "../../parts/notices.js";
import { Tags } from "../../parts/tags.js";
import { Deletion } from "./deletion.js";
import { modeText } from "../encryption.js";
import { Bypass, ObjectLock } from "../settings/locks.js";
import { Preview } from "./preview.js";
import { Rename } from "./rename.js";
import { Share } from "./share.js";

const VERSIONS_MAX = 1000;


function Versions({ bucket, objectKey, onChange }) {
  const [chosen, setChosen] = useState(null);
  const versions = useLoaded(async (signal) => {
    const path = bucketPath(bucket, `/versions${query({ prefix: objectKey, limit: VERSIONS_MAX })}`);
    return (await call("GET", path, undefined, { signal })).versions.filter(({ key }) => key === objectKey);
  }, [bucket, objectKey]);
  const changed = () => {
    versions.reload();
    onChange();
  };
  async function restore(entry) {
    try { // a copy of the version becomes the newest one
      const headers = { ...copyHeaders(await readable(bucket, objectKey, entry.version_id)), "x-copy-source-version": entry.version_id };
      await call("PUT", objectPath(bucket, objectKey), undefined, { headers });
      notify(`The version of ${fullTime(entry.created)} is the current one again.`);
      changed();
    } catch (error) {
      failed(error);
    }
  }
  const remove = async (form) => {
    try {
      await call("DELETE", objectPath(bucket, objectKey) + query({ version: chosen.version_id, bypass: form.get("bypass") && "true" }));
    } catch (error) {
      if (error.code === "ObjectLocked" && error.message.includes("governance")) setChosen({ ...chosen, mayBypass: true });
      throw error;
    }
    changed();
  };
  return html`
    <section>
      <h3>Versions</h3>
      <${Waiting} loaded=${versions}>${(found) => html`
        <ul class="versions">
          ${found.map((entry) => html`
            <li key=${entry.version_id}>
              <span>${fullTime(entry.created)}
                <small>${entry.delete_marker ? "Deleted" : size(entry.size)}${entry.latest && !entry.delete_marker ? ", current" : ""}</small></span>
              ${!entry.delete_marker && html`
                ${!entry.latest && html`<button class="quiet" aria-label=${`Restore the version of ${fullTime(entry.created)}`} title="Restore" onClick=${() => restore(entry)}><${Icon} name="restore" /></button>`}
                <button class="quiet" aria-label=${`Download the version of ${fullTime(entry.created)}`} title="Download" onClick=${() => download(bucket, objectKey, entry.version_id).catch(failed)}><${Icon} name="download" /></button>
              `}
              <button class="quiet" aria-label=${`Delete the version of ${fullTime(entry.created)} for good`} title="Delete for good" onClick=${() => setChosen(entry)}><${Icon} name="trash" /></button>
            </li>
          `)}
        </ul>
      `}<//>
      ${chosen && html`
        <${Confirm} title="Delete a version" action="Delete for good" onSubmit=${remove} onClose=${() => setChosen(null)}>
          The version of ${fullTime(chosen.created)} will be gone for good, unless a snapshot or the history has it.
          ${chosen.mayBypass && html`<${Bypass} />`}
        <//>
      `}
    </section>
  `;
}

const FACTS = [
  ["Size", ({ size: bytes }) => size(bytes) + (bytes >= 1024 ? ` (${plural(bytes, "byte")})` : "")],
  ["Type", ({ content_type }) => content_type],
  ["Changed", ({ created }) => fullTime(created)],
  ["Storage class", (about) => about.storage_class],
  ["Encryption", ({ encryption }) => encryption && modeText(encryption)],
  ["Replication", ({ replication }) => replication?.toLowerCase()],
  ["Restored until", ({ restored_until: until }) => until && fullTime(until)],
  ["SHA-256", ({ sha256 }) => sha256],
  ["ETag", ({ etag }) => etag],
];

function Archived({ about: { bucket, key, version_id: version }, onChange }) {
  const [isAsking, setAsking] = useState(false);
  const restore = (form) => call("POST", bucketPath(bucket, `/restore${query({ key, version: version ?? undefined, days: form.get("days") })}`)).then(onChange);
  return html`
    <p class="preview none">This object is in an archive. <button class="secondary" onClick=${() => setAsking(true)}>Restore it</button></p>
    ${isAsking && html`
      <${FormDialog} title="Restore from the archive" action="Restore" onSubmit=${restore} onClose=${() => setAsking(false)}>
        <label>Days for which it is readable<input type="number" name="days" min="1" max="30000" defaultValue="7" required /></label>
      <//>
    `}
  `;
}

export function Facts({ about }) {
  const own = Object.entries({ ...about.headers, ...about.metadata });
  const shown = [...FACTS.map(([name, of]) => [name, of(about)]), ...own].filter(([, value]) => value);
  return html`<dl class="facts">${shown.map(([name, value]) => html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;
}

// `previous` and `next` open the neighbours in the folder, if there are any.
export function Details({ session, bucket, objectKey, versioned, previous, next, onChange, onClose }) {
  const [dialog, setDialog] = useState(null);
  const about = useLoaded(async (signal) => {
    try {
      return await call("GET", `${objectPath(bucket, objectKey)}?metadata`, undefined, { signal });
    } catch (error) {
      if (error instanceof Failure && error.status === 404) return null; // deleted; former versions may be left
      throw error;
    }
  }, [bucket, objectKey]);
  const hasCustomerKey = about.data?.encryption?.mode === "SSE-C";
  const isFrozen = about.data?.archived && !about.data.restored_until;
  const changed = () => {
    about.reload();
    onChange();
  };
  return html`
    <${Dialog} side title=${lastName(objectKey)} onClose=${onClose}>
      ${(previous || next) && html`
        <div class="actions">
          <button class="secondary" disabled=${!previous} onClick=${previous}>Previous</button>
          <button class="secondary" disabled=${!next} onClick=${next}>Next</button>
        </div>
      `}
      <${Waiting} loaded=${about}>${(found) => (found ? html`
        ${isFrozen && html`<${Archived} about=${found} onChange=${about.reload} />`}
        ${!isFrozen && (hasCustomerKey ? html`<p class="preview none">${CUSTOMER_KEY}</p>` : html`<${Preview} key=${found.revision} bucket=${bucket} entry=${found} />`)}
        <div class="actions">
          <button disabled=${hasCustomerKey || isFrozen} onClick=${() => download(bucket, objectKey).catch(failed)}><${Icon} name="download" /> Download</button>
          <button class="secondary" disabled=${hasCustomerKey} onClick=${() => setDialog("share")}><${Icon} name="share" /> Share</button>
          <button class="secondary" onClick=${() => setDialog("rename")}><${Icon} name="edit" /> Rename</button>
          <button class="secondary" onClick=${() => setDialog("delete")}><${Icon} name="trash" /> Delete</button>
        </div>
        <${Facts} about=${found} />
        <section><h3>Tags</h3><${Tags} bucket=${bucket} objectKey=${objectKey} /></section>
        <${ObjectLock} about=${found} onChange=${about.reload} />
      ` : html`<p class="empty">This object is deleted.</p>`)}<//>
      ${versioned && html`<${Versions} key=${about.data?.revision} bucket=${bucket} objectKey=${objectKey} onChange=${changed} />`}
      ${dialog === "share" && html`<${Share} session=${session} bucket=${bucket} name=${objectKey} onClose=${() => setDialog(null)} />`}
      ${dialog === "rename" && html`<${Rename} bucket=${bucket} from=${objectKey} versioned=${versioned} onDone=${onChange} onRenamed=${onClose} onClose=${() => setDialog(null)} />`}
      ${dialog === "delete" && html`
        <${Deletion} bucket=${bucket} chosen=${{ keys: [objectKey], prefixes: [] }} versioned=${versioned}
          onDone=${changed} onClose=${() => { setDialog(null); if (!versioned) onClose(); }} />
      `}
    <//>
  `;
}
