// The content of a bucket: browse by folder, find, sort, upload, download, rename, delete and restore. In the URL, `find`
// is a part of a name to search for, `deleted` shows the deleted objects, and `show` opens the details of an object.

import { html, useEffect, useLayoutEffect, useMemo, useState } from "../../vendor/preact.js";
import { offersOf } from "../../parts/allowed_pages.js";
import { bucketPath, callApi, getter, objectPath, queryString } from "../../parts/api.js";
import { openDialog, openForm } from "../../parts/dialog.js";
import { PublicAccessBadge } from "../../parts/public_access_badge.js";
import { Empty, FileButton, LoadError, WhenLoaded, reloadCurrent, useCurrent, useLoaded, useReload } from "../../parts/fields.js";
import { baseName, formatCount, formatSize, plural, shortTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Field } from "../../parts/inputs.js";
import { navigate, replaceRoute, routeUrl } from "../../parts/route.js";
import { VirtualTable } from "../../parts/virtual_table.js";
import { useDrop } from "../../uploads/drop.js";
import { filesOfInput } from "../../uploads/files.js";
import { addUploads, onStored } from "../../uploads/queue.js";
import { Deletion } from "./deletion.js";
import { Details } from "./details.js";
import { DownloadButton } from "./download.js";
import { kindOf } from "./preview.js";
import { useListing } from "./listing.js";
import { Rename, checkName } from "./rename.js";
import { Restoration } from "./restoration.js";
import { selectionOf, useSelection } from "./selection.js";
import { Share } from "./share.js";
import { useSorting } from "./sorting.js";
import { Zip } from "./zip.js";

const TYPING_PAUSE_MS = 250;

function Breadcrumbs({ bucket, folder }) {
  const parts = folder.split("/").slice(0, -1);
  const links = parts.map((name, index) => [name, `${parts.slice(0, index + 1).join("/")}/`]);
  return html`
    <nav class="path" aria-label="Folders">
      <ol>
        <li><a href=${routeUrl(["buckets"])}>Buckets</a></li>
        ${[[bucket, ""], ...links].map(([name, prefix], index) => html`
          <li><a href=${routeUrl(["buckets", bucket, prefix])} aria-current=${index === links.length ? "page" : undefined}>${name || "(no name)"}</a></li>
        `)}
      </ol>
      <${PublicAccessBadge} bucket=${bucket} />
    </nav>
  `;
}

function FindBox({ route, label }) {
  const { find = "", deleted } = route.query;
  const [typed, setTyped] = useState(find);
  useLayoutEffect(() => setTyped(find), [route.name, route.rest, find]);
  useLayoutEffect(() => {
    const timer = typed !== find && setTimeout(replaceRoute, TYPING_PAUSE_MS, ["buckets", route.name, route.rest], { find: typed, deleted });
    return () => clearTimeout(timer);
  }, [typed, route]);
  return html`
    <label class="search"><span class="hidden">${label}</span><${Icon} name="search" />
      <input type="search" placeholder=${label} maxlength="200" autocapitalize="off" value=${typed} onInput=${(event) => setTyped(event.target.value)} /></label>
  `;
}

// Replaces a listing that the user may not see with links to the folders that the user may use.
function Forbidden({ bucket, prefix, error, mayUpload }) {
  const found = useLoaded(getter(`/places${queryString({ bucket })}`), [bucket]);
  return html`<${WhenLoaded} loaded=${found}>${({ places }) => {
    const others = places.filter((place) => place.prefix !== prefix);
    if (!others.length) return mayUpload ? html`<${Empty} icon="upload" title="You can upload here, but not see the files" />` : html`<${LoadError} error=${error} />`;
    return html`
      <${Empty} icon="folder" title="You may not list this folder. You have access to:">
        <ul class="links">${others.map((place) => html`<li><a href=${routeUrl(["buckets", bucket, place.prefix])}><${Icon} name="folder" />${bucket}/${place.prefix}</a></li>`)}</ul>
      <//>
    `;
  }}<//>`;
}

function openNewFolder(bucket, parent) {
  async function create(form) {
    const folder = `${parent}${checkName(form.get("name").trim())}/`;
    await callApi("PUT", objectPath(bucket, folder));
    return folder;
  }
  const fields = html`<${Field} label="Name" name="name" required maxlength="200" />`;
  openForm({ title: "New folder", action: "Create", fields, fieldOf: "name", onSubmit: create, onDone: (folder) => navigate(["buckets", bucket, folder]) });
}

// The buttons for the selected rows. `may(action)` says whether the user may read, write or delete.
function SelectionActions({ session, bucket, folder, selection, isDeleted, may }) {
  const only = !selection.isEverything && selection.marked.size === 1 && [...selection.marked][0];
  const button = (icon, text, View, props, kind = "secondary") => html`
    <button class=${kind} onClick=${() => openDialog(View, { bucket, chosen: selection.current(), onDone: selection.clear, ...props })}><${Icon} name=${icon} /> ${text}</button>
  `;
  if (isDeleted) return html`<div class="actions">${may("write") && button("restore", "Restore", Restoration, {}, "")}</div>`;
  return html`
    <div class="actions">
      ${may("read") && (only && !only.endsWith("/") ? html`<${DownloadButton} class="secondary" bucket=${bucket} objectKey=${only} />` : button("download", "Download", Zip, { folder }))}
      ${only && may("write") && may("delete") && button("edit", "Rename", Rename, { from: only })}
      ${only && may("read") && button("share", "Share", Share, { session, name: only })}
      ${may("delete") && button("trash", "Delete", Deletion, {}, "danger")}
    </div>
  `;
}

export function Objects({ route, session }) {
  const { name: bucket, rest: prefix, query } = route; // a prefix may end in a partial name, from a permission such as `photos/2026-`
  const folder = prefix.slice(0, prefix.lastIndexOf("/") + 1);
  const view = { find: query.find, deleted: query.deleted };
  const [find, isDeleted] = [query.find?.trim() ?? "", Boolean(query.deleted)];
  const { data: offers } = useCurrent(offersOf(bucket, prefix), [bucket, prefix]);
  const hasPage = (page) => Boolean(offers?.pages.includes(page));
  const may = (action) => Boolean(offers?.actions.includes(action));
  const versioned = ["enabled", "suspended"].includes(offers?.versioning);
  const about = useCurrent(getter(bucketPath(bucket)), [bucket]);
  const listing = useListing(bucket, prefix, { find, isDeleted });
  const listingKey = JSON.stringify([bucket, prefix, find, isDeleted]);
  const selection = useSelection(prefix, listingKey);
  const sorting = useSorting(listing, listingKey);
  const { entries } = sorting;
  const { done } = listing;
  useReload(listing.reload);
  useEffect(() => onStored(bucket, reloadCurrent), [bucket]);

  const upload = (files) => addUploads(bucket, folder, files);
  const isOver = useDrop(upload);

  const files = useMemo(() => entries.filter((entry) => !entry.folder), [entries, entries.length]);
  const shownAt = query.show ? files.findIndex(({ key }) => key === query.show) : -1;
  const neighbour = (step) => shownAt >= 0 && files[shownAt + step] && (() => navigate(["buckets", bucket, prefix], { ...view, show: files[shownAt + step].key }));
  useEffect(() => { if (shownAt >= 0 && shownAt === files.length - 1 && !done) sorting.near?.(files.length); }, [shownAt, files.length]);

  const row = (index) => {
    const entry = entries[index];
    const name = baseName(entry.key) || entry.key;
    const parent = entry.key.slice(folder.length, -name.length); // not empty for a search result in a subfolder
    const target = entry.folder ? routeUrl(["buckets", bucket, entry.key], { deleted: view.deleted }) : routeUrl(["buckets", bucket, prefix], { ...view, show: entry.key });
    const restore = () => openDialog(Restoration, { bucket, chosen: selectionOf([entry.key]) });
    return html`
      <td class="choice"><input type="checkbox" aria-label=${`Select ${parent}${name}`} checked=${selection.has(entry.key)} onChange=${() => selection.toggle(entry.key)} /></td>
      <td><a class="main name" href=${target} title=${parent + name}><${Icon} name=${entry.folder ? "folder" : kindOf(entry).icon} /><span>${name}</span>${parent && html`<small>in ${parent}</small>`}</a></td>
      <td class="number">${!entry.folder && formatSize(entry.size)}</td>
      <td class="time">${!entry.folder && shortTime(entry.created)}</td>
      ${isDeleted
        ? html`<td class="action">${may("write") && html`<button class="quiet" aria-label=${`Restore ${name}`} title="Restore" onClick=${restore}><${Icon} name="restore" /></button>`}</td>`
        : html`<td class="action desktop-only">${!entry.folder && may("read") && html`<${DownloadButton} bucket=${bucket} objectKey=${entry.key} label=${`Download ${name}`} />`}</td>`}
    `;
  };
  const hasAllRows = selection.marked.size === (selection.isEverything ? 0 : entries.length);
  const chooseAll = html`<input type="checkbox" aria-label="Select all" checked=${hasAllRows}
    onChange=${(event) => selection.selectRows(event.target.checked ? entries.map(({ key }) => key) : [])} />`;
  const columns = [
    { name: chooseAll, className: "choice" },
    sorting.column("Name", "key"),
    sorting.column("Size", "size", "number"),
    sorting.column(isDeleted ? "Deleted" : "Changed", "created", "time"),
    { name: html`<span class="hidden">Action</span>`, className: isDeleted ? "action" : "action desktop-only" },
  ];

  function content() {
    if (entries.length) {
      return html`<${VirtualTable} label="Objects" columns=${columns} count=${entries.length} total=${done ? entries.length : -1}
        row=${row} keyOf=${(index) => entries[index].key} rowClass=${(index) => (selection.has(entries[index].key) ? "selected" : "")}
        onNear=${sorting.near} resetKey=${listingKey + sorting.order} />`;
    }
    if (listing.error?.code === "AccessDenied" && !find && !isDeleted) return html`<${Forbidden} bucket=${bucket} prefix=${prefix} error=${listing.error} mayUpload=${may("write")} />`;
    if (listing.error) return html`<${LoadError} error=${listing.error} retry=${listing.reload} />`;
    if (listing.resume) return html`<${Empty} icon="search" title="Nothing was found so far" />`;
    if (!done) return html`<p class="empty" aria-busy="true">${find ? "Searching…" : "Loading…"}</p>`;
    if (find) return html`<${Empty} icon="search" title="No matching names"><p>The search covers this folder and all its subfolders.</p><//>`;
    if (isDeleted) return html`<${Empty} icon="trash" title="No deleted objects in this folder" />`;
    return html`<${Empty} icon="upload" title="Nothing here yet">${may("write") && html`<p>Drop files or folders on this page to upload them.</p>`}<//>`;
  }
  const pageLink = (page, rest, icon, text, attributes) => hasPage(page) && html`
    <a class="secondary" role="button" href=${routeUrl([page, bucket, ...rest])} ...${attributes}><${Icon} name=${icon} /> ${text}</a>
  `;
  const selected = selection.isEverything
    ? `Everything here is selected${selection.marked.size ? `, except ${formatCount(selection.marked.size)}` : ""}`
    : selection.marked.size > 0 && `${formatCount(selection.marked.size)} selected`;

  return html`
    <main class="full">
      <header class="title">
        <${Breadcrumbs} bucket=${bucket} folder=${folder} />
        ${hasPage("search") && html`<${FindBox} route=${route} label="Find in all subfolders" />`}
        <div class="actions">
          ${versioned && hasPage("deleted") && html`
            <button class="secondary" aria-pressed=${String(isDeleted)} onClick=${() => navigate(["buckets", bucket, prefix], { ...view, deleted: !isDeleted && "1" })}><${Icon} name="restore" /> Deleted</button>
          `}
          ${pageLink("search", [prefix], "search", "Advanced search", { title: "Search by tags, type, size and date" })}
          ${pageLink("timeline", [], "clock", "Timeline", { title: "Snapshots and undo" })}
          ${pageLink("changes", [folder], "overview", "Live changes")}
          ${pageLink("settings", [], "settings", "Settings", { "aria-label": "Settings of the bucket" })}
          ${may("read") && html`<button class="secondary" onClick=${() => openDialog(Share, { session, bucket, name: folder })}><${Icon} name="share" /> Share this folder</button>`}
          ${may("write") && html`
            <button class="secondary" onClick=${() => openNewFolder(bucket, folder)}><${Icon} name="folder" /> New folder</button>
            <${FileButton} folder className="secondary desktop-only" onFiles=${(input) => upload(filesOfInput(input))}>Upload a folder<//>
            <${FileButton} multiple onFiles=${(input) => upload(filesOfInput(input))}><${Icon} name="upload" /> Upload<//>
          `}
        </div>
      </header>
      ${sorting.notice}
      ${content()}
      <footer class="foot">
        ${selected ? html`
          <span role="status">${selected}</span>
          ${!done && !find && !selection.isEverything && hasAllRows && html`<button class="link" onClick=${selection.selectEverything}>Select everything in this folder</button>`}
          <button class="link" onClick=${selection.clear}>Clear</button>
          <${SelectionActions} session=${session} bucket=${bucket} folder=${folder} selection=${selection} isDeleted=${isDeleted} may=${may} />
        ` : html`
          <span role="status">${entries.length > 0 && `${plural(entries.length, "entry", "entries")}${done || sorting.notice ? "" : find ? " so far" : ", more below"}`}</span>
          ${listing.resume && html`<button class="link" onClick=${listing.resume}>Continue the search</button>`}
          ${listing.error && entries.length > 0 && html`<button class="link" onClick=${listing.reload}>The rest could not be loaded. Try again</button>`}
          ${about.data && html`<span class="muted">${bucket}: ${plural(about.data.objects, about.data.versioning === "off" ? "object" : "version")}, ${formatSize(about.data.bytes)}</span>`}
        `}
      </footer>
      ${isOver && html`<div class="drop"><${Icon} name="upload" /><strong>Drop to upload to ${baseName(folder) || bucket}</strong></div>`}
      ${query.show && html`
        <${Details} key=${query.show} session=${session} bucket=${bucket} objectKey=${query.show} versioned=${versioned && hasPage("deleted")} may=${may}
          previous=${neighbour(-1)} next=${neighbour(1)} onClose=${() => navigate(["buckets", bucket, prefix], view)} />
      `}
    </main>
  `;
}
