// Browses a bucket as of the snapshot or time in the URL parameter `at`. Objects are read through the bucket alias of
// that point.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, copyHeaders, getReadableMetadata, objectPath, queryString } from "../../parts/api.js";
import { Dialog, FormDialog, openDialog } from "../../parts/dialog.js";
import { Badge, Empty, LoadError, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { baseName, formatSize, fullTime, plural, shortTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { navigate, routeUrl } from "../../parts/route.js";
import { VirtualTable } from "../../parts/virtual_table.js";
import { ObjectProperties } from "../objects/details.js";
import { DownloadButton } from "../objects/download.js";
import { useListing } from "../objects/listing.js";
import { useLoss } from "../objects/losses.js";
import { Preview, kindOf } from "../objects/preview.js";
import { Zip } from "../objects/zip.js";
import { Restore } from "./jobs.js";
import { TimelineBreadcrumbs, pointName } from "./points.js";

const COLUMNS = [
  { name: "Name" },
  { name: "Size", className: "number" },
  { name: "Changed", className: "time" },
  { name: html`<span class="hidden">Download</span>`, className: "action desktop-only" },
];

function ObjectRestore({ bucket, alias, objectKey, onClose }) {
  const loss = useLoss(bucket, objectKey);
  async function restore() {
    await loss.check();
    await callApi("PUT", objectPath(bucket, objectKey), undefined, { headers: copyHeaders({ ...(await getReadableMetadata(alias, objectKey)), bucket: alias }) });
  }
  return html`
    <${FormDialog} title="Restore object" action="Restore object" disabled=${!loss.facts} onSubmit=${restore} notice=${`${baseName(objectKey)} was restored to ${bucket}.`} onClose=${onClose}>
      <p>If <strong class="break">${objectKey}</strong> exists in ${bucket}, it will be overwritten.</p>
      ${loss.notice}
    <//>
  `;
}

function SnapshotObject({ bucket, alias, objectKey, onClose }) {
  const about = useLoaded((signal) => callApi("GET", `${objectPath(alias, objectKey)}?metadata`, undefined, { signal }), [objectKey]);
  return html`
    <${Dialog} side title=${baseName(objectKey)} onClose=${onClose}>
      <${WhenLoaded} loaded=${about}>${(found) => html`
        <${Preview} bucket=${alias} entry=${found} />
        <div class="actions">
          <${DownloadButton} bucket=${alias} objectKey=${objectKey} />
          <button class="secondary" onClick=${() => openDialog(ObjectRestore, { bucket, alias, objectKey })}><${Icon} name="restore" /> Restore object</button>
        </div>
        <${ObjectProperties} about=${found} />
      `}<//>
    <//>
  `;
}

function Folder({ bucket, folder, at, point: { alias, time }, shown }) {
  const { entries, done, error, near, reload } = useListing(alias, folder);
  const row = (index) => {
    const entry = entries[index];
    const name = baseName(entry.key) || entry.key;
    const target = entry.folder ? routeUrl(["past", bucket, entry.key], { at }) : routeUrl(["past", bucket, folder], { at, show: entry.key });
    return html`
      <td><a class="main name" href=${target} title=${name}><${Icon} name=${entry.folder ? "folder" : kindOf(entry).icon} /><span>${name}</span></a></td>
      <td class="number">${!entry.folder && formatSize(entry.size)}</td>
      <td class="time">${!entry.folder && shortTime(entry.created)}</td>
      <td class="action desktop-only">${!entry.folder && html`<${DownloadButton} bucket=${alias} objectKey=${entry.key} label=${`Download ${name}`} />`}</td>
    `;
  };
  let content = html`<${VirtualTable} label="Objects" columns=${COLUMNS} count=${entries.length} total=${done ? entries.length : -1}
    row=${row} keyOf=${(index) => entries[index].key} onNear=${near} resetKey=${alias + folder} />`;
  if (error && !entries.length) content = html`<${LoadError} error=${error} retry=${reload} />`;
  else if (!entries.length) content = done ? html`<${Empty} icon="folder" title="No objects at that time" />` : html`<p class="empty" aria-busy="true">Loading…</p>`;
  return html`
    ${content}
    <footer class="foot">
      <span>${entries.length > 0 && `${plural(entries.length, "entry", "entries")}${done ? "" : ", more below"}`}</span>
      ${error && entries.length > 0 && html`<button class="link" onClick=${reload}>The rest could not be loaded. Try again</button>`}
      <span class="muted">${bucket} as of ${fullTime(time)}</span>
    </footer>
    ${shown && html`<${SnapshotObject} key=${shown} bucket=${bucket} alias=${alias} objectKey=${shown} onClose=${() => navigate(["past", bucket, folder], { at })} />`}
  `;
}

export function Browse({ route: { name: bucket, rest: folder, query: { at = "", show } } }) {
  const point = useLoaded((signal) => callApi("GET", bucketPath(bucket, `/alias${queryString({ at })}`), undefined, { signal }), [at]);
  const names = folder.split("/").slice(0, -1);
  const below = [pointName(at), ...names].map((name, depth) => [name, routeUrl(["past", bucket, names.slice(0, depth).map((each) => `${each}/`).join("")], { at })]);
  return html`
    <main class="full">
      <header class="title">
        <${TimelineBreadcrumbs} bucket=${bucket} below=${below} />
        <${Badge} kind="warn">read-only<//>
        ${point.data && html`
          <div class="actions">
            <button class="secondary" onClick=${() => openDialog(Zip, { bucket: point.data.alias, folder, chosen: { keys: [], prefixes: [folder], without: new Set() } })}><${Icon} name="download" /> Download all</button>
            <button onClick=${() => openDialog(Restore, { bucket, point: at, folder, onStart: () => navigate(["timeline", bucket]) })}><${Icon} name="restore" /> Restore ${folder ? "this folder" : "the bucket"}</button>
          </div>
        `}
      </header>
      <${WhenLoaded} loaded=${point}>${(found) => html`<${Folder} bucket=${bucket} folder=${folder} at=${at} point=${found} shown=${show} />`}<//>
    </main>
  `;
}
