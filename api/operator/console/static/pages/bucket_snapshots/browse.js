// A bucket as it was at the point `at` of the URL, folder by folder. It is read through the alias of that point.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call, copyHeaders, download, objectPath, query, readable } from "../../parts/api.js";
import { Dialog, FormDialog } from "../../parts/dialog.js";
import { Badge, Empty, Problem, Waiting, useLoaded } from "../../parts/fields.js";
import { fullTime, lastName, plural, size, when } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { failed, notify } from "../../parts/notices.js";
import { go, to } from "../../parts/route.js";
import { Rows } from "../../parts/rows.js";
import { Facts } from "../objects/details.js";
import { useListing } from "../objects/listing.js";
import { Preview, kindOf } from "../objects/preview.js";
import { Zip } from "../objects/zip.js";
import { Restore } from "./jobs.js";
import { PastPath, pointName } from "./points.js";

const COLUMNS = [
  { name: "Name" },
  { name: "Size", className: "number" },
  { name: "Changed", className: "time" },
  { name: html`<span class="hidden">Download</span>`, className: "action spare" },
];

function FormerObject({ bucket, alias, objectKey, onClose }) {
  const [isAsking, setAsking] = useState(false);
  const about = useLoaded((signal) => call("GET", `${objectPath(alias, objectKey)}?metadata`, undefined, { signal }), [objectKey]);
  async function bringBack() {
    await call("PUT", objectPath(bucket, objectKey), undefined, { headers: copyHeaders({ ...(await readable(alias, objectKey)), bucket: alias }) });
    notify(`${lastName(objectKey)} is back in ${bucket}.`);
  }
  return html`
    <${Dialog} side title=${lastName(objectKey)} onClose=${onClose}>
      <${Waiting} loaded=${about}>${(found) => html`
        <${Preview} bucket=${alias} entry=${found} />
        <div class="actions">
          <button onClick=${() => download(alias, objectKey).catch(failed)}><${Icon} name="download" /> Download</button>
          <button class="secondary" onClick=${() => setAsking(true)}><${Icon} name="restore" /> Bring it back</button>
        </div>
        <${Facts} about=${found} />
      `}<//>
      ${isAsking && html`
        <${FormDialog} title="Bring it back" action="Bring it back" onSubmit=${bringBack} onClose=${() => setAsking(false)}>
          <p>If ${bucket} has an object <strong class="break">${objectKey}</strong>, this one replaces it.</p>
        <//>
      `}
    <//>
  `;
}

function Folder({ bucket, folder, at, point: { alias, time }, shown }) {
  const { entries, done, error, near, reload } = useListing(alias, folder, "", false);
  const row = (index) => {
    const entry = entries[index];
    const name = lastName(entry.key) || entry.key;
    const target = entry.folder ? to(["past", bucket, entry.key], { at }) : to(["past", bucket, folder], { at, show: entry.key });
    return html`
      <td><a class="main name" href=${target} title=${name}><${Icon} name=${entry.folder ? "folder" : kindOf(entry).icon} /><span>${name}</span></a></td>
      <td class="number">${!entry.folder && size(entry.size)}</td>
      <td class="time">${!entry.folder && when(entry.created)}</td>
      <td class="action spare">${!entry.folder && html`
        <button class="quiet" aria-label=${`Download ${name}`} title="Download" onClick=${() => download(alias, entry.key).catch(failed)}><${Icon} name="download" /></button>
      `}</td>
    `;
  };
  let content = html`<${Rows} label="Objects" columns=${COLUMNS} count=${entries.length} total=${done ? entries.length : -1}
    row=${row} keyOf=${(index) => entries[index].key} onNear=${near} resetKey=${alias + folder} />`;
  if (error && !entries.length) content = html`<${Problem} error=${error} retry=${reload} />`;
  else if (!entries.length) content = done ? html`<${Empty} icon="folder" title="Nothing was here then" />` : html`<p class="empty" aria-busy="true">Loading…</p>`;
  return html`
    ${content}
    <footer class="foot">
      <span>${entries.length > 0 && `${plural(entries.length, "entry", "entries")}${done ? "" : ", more below"}`}</span>
      ${error && entries.length > 0 && html`<button class="link" onClick=${reload}>The rest could not be loaded. Try again</button>`}
      <span class="soft">${bucket} as of ${fullTime(time)}</span>
    </footer>
    ${shown && html`<${FormerObject} key=${shown} bucket=${bucket} alias=${alias} objectKey=${shown} onClose=${() => go(["past", bucket, folder], { at })} />`}
  `;
}

export function Browse({ route: { name: bucket, rest: folder, query: { at = "", show } } }) {
  const [dialog, setDialog] = useState(null);
  const point = useLoaded((signal) => call("GET", bucketPath(bucket, `/alias${query({ at })}`), undefined, { signal }), [at]);
  const names = folder.split("/").slice(0, -1);
  const below = [pointName(at), ...names].map((name, depth) => [name, to(["past", bucket, names.slice(0, depth).map((each) => `${each}/`).join("")], { at })]);
  const close = () => setDialog(null);
  return html`
    <main class="full">
      <header class="title">
        <${PastPath} bucket=${bucket} below=${below} />
        <${Badge} kind="warn">read-only<//>
        ${point.data && html`
          <div class="actions">
            <button class="secondary" onClick=${() => setDialog("zip")}><${Icon} name="download" /> Download all</button>
            <button onClick=${() => setDialog("restore")}><${Icon} name="restore" /> Restore ${folder ? "this folder" : "the bucket"}</button>
          </div>
        `}
      </header>
      <${Waiting} loaded=${point}>${(found) => html`<${Folder} bucket=${bucket} folder=${folder} at=${at} point=${found} shown=${show} />`}<//>
      ${dialog === "zip" && html`<${Zip} bucket=${point.data.alias} folder=${folder} chosen=${{ keys: [], prefixes: [folder] }} onClose=${close} />`}
      ${dialog === "restore" && html`<${Restore} bucket=${bucket} point=${at} folder=${folder} onStart=${() => go(["timeline", bucket])} onClose=${close} />`}
    </main>
  `;
}
