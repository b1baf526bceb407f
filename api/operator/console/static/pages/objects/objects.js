// The content of a bucket: browse by folder, sort, upload, download, rename and delete. `show` in the URL opens the details of an object.

import { html, useEffect, useMemo, useRef, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, download, objectPath } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { PublicAccessBadge } from "../../parts/public_access_badge.js";
import { Empty, FileButton, LoadError, useLoaded } from "../../parts/fields.js";
import { baseName, formatCount, formatSize, plural, shortTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notifyError } from "../../parts/notices.js";
import { useAllowedBucketPages } from "../../parts/allowed_pages.js";
import { navigate, routeUrl } from "../../parts/route.js";
import { VirtualTable } from "../../parts/virtual_table.js";
import { filesOfDrop, filesOfInput } from "../../uploads/files.js";
import { addUploads, onStored } from "../../uploads/queue.js";
import { Deletion } from "./deletion.js";
import { Details } from "./details.js";
import { kindOf } from "./preview.js";
import { useListing } from "./listing.js";
import { Rename } from "./rename.js";
import { Share } from "./share.js";
import { useSorting } from "./sorting.js";
import { Zip } from "./zip.js";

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

// Passes the files that are dropped anywhere on the page to `onFiles`. Returns whether files are being dragged over the
// page.
function useDrop(onFiles) {
  const [isOver, setOver] = useState(false);
  const latest = useRef(onFiles);
  latest.current = onFiles;
  useEffect(() => {
    let dragDepth = 0;
    const hasFiles = (event) => event.dataTransfer?.types.includes("Files");
    const handlers = {
      dragenter: () => setOver((dragDepth += 1) > 0),
      dragleave: () => setOver((dragDepth -= 1) > 0),
      dragover: () => {},
      drop: async (event) => {
        dragDepth = 0;
        setOver(false);
        latest.current(await filesOfDrop(event.dataTransfer));
      },
    };
    const listeners = Object.entries(handlers).map(([name, handle]) => [name, (event) => {
      if (!hasFiles(event)) return;
      event.preventDefault();
      handle(event);
    }]);
    listeners.forEach(([name, listener]) => addEventListener(name, listener));
    return () => listeners.forEach(([name, listener]) => removeEventListener(name, listener));
  }, []);
  return isOver;
}

// Tracks the selected keys. `everything` means that the entire folder is selected, including rows that are not loaded.
function useSelection(listingKey) {
  const [state, setState] = useState({ keys: new Set(), everything: false });
  const clear = () => setState({ keys: new Set(), everything: false });
  useEffect(clear, [listingKey]);
  const toggle = (key) => setState(({ keys }) => {
    const next = new Set(keys);
    if (!next.delete(key)) next.add(key);
    return { keys: next, everything: false };
  });
  return { ...state, clear, toggle, set: (keys, everything = false) => setState({ keys: new Set(keys), everything }) };
}

export function Objects({ route, session }) {
  const { name: bucket, rest, query } = route;
  const folder = rest.slice(0, rest.lastIndexOf("/") + 1);
  const namePrefix = rest.slice(folder.length); // a partial name, from a permission such as `photos/2026-`
  const [typed, setTyped] = useState("");
  const [isDeleted, setDeleted] = useState(false);
  const [dialog, setDialog] = useState(null);
  const [round, setRound] = useState(0); // incremented when a folder becomes public or private
  const listing = useListing(bucket, folder, typed || namePrefix, isDeleted);
  const about = useLoaded((signal) => callApi("GET", bucketPath(bucket), undefined, { signal }), [bucket]);
  const isPageAllowed = useAllowedBucketPages(session, bucket, rest);
  const listingKey = `${bucket}/${folder}${typed}${isDeleted}`;
  const selection = useSelection(listingKey);
  const sorting = useSorting(listing, listingKey);
  const { entries } = sorting;
  const { done } = listing;
  const versioned = about.data && about.data.versioning !== "off";

  useEffect(() => setTyped(""), [bucket, folder]);
  const refresh = () => {
    listing.reload();
    about.reload();
  };
  const changed = () => {
    selection.clear();
    refresh();
  };
  useEffect(() => onStored(bucket, refresh), [bucket, listing.reload]);

  const upload = (files) => addUploads(bucket, folder, files);
  const isOver = useDrop(upload);
  const chosen = useMemo(() => {
    if (selection.everything) return { keys: [], prefixes: [folder + (typed || namePrefix)] };
    const keys = [...selection.keys];
    return { keys: keys.filter((key) => !key.endsWith("/")), prefixes: keys.filter((key) => key.endsWith("/")) };
  }, [selection.keys, selection.everything]);

  const downloadChosen = () => (chosen.keys.length === 1 && !chosen.prefixes.length ? download(bucket, chosen.keys[0]).catch(notifyError) : setDialog("zip"));

  async function addFolder(form) {
    const name = form.get("name").trim().replace(/^\/+|\/+$/g, "");
    const newFolder = `${folder}${name}/`;
    await callApi("PUT", objectPath(bucket, newFolder));
    about.reload();
    navigate(["buckets", bucket, newFolder]);
  }

  const files = useMemo(() => entries.filter((entry) => !entry.folder), [entries, entries.length]);
  const shownAt = query.show ? files.findIndex(({ key }) => key === query.show) : -1;
  const neighbour = (step) => shownAt >= 0 && files[shownAt + step] && (() => navigate(["buckets", bucket, folder], { show: files[shownAt + step].key }));
  useEffect(() => { if (shownAt >= 0 && shownAt === files.length - 1 && !done) sorting.near?.(); }, [shownAt, files.length]);

  const row = (index) => {
    const entry = entries[index];
    const name = baseName(entry.key) || entry.key;
    const isChosen = selection.everything || selection.keys.has(entry.key);
    const target = entry.folder ? routeUrl(["buckets", bucket, entry.key]) : routeUrl(["buckets", bucket, folder], { show: entry.key });
    return html`
      <td class="choice">${!isDeleted && html`<input type="checkbox" aria-label=${`Select ${name}`} checked=${isChosen} onChange=${() => selection.toggle(entry.key)} />`}</td>
      <td><a class="main name" href=${target} title=${name}><${Icon} name=${entry.folder ? "folder" : kindOf(entry).icon} /><span>${name}</span></a></td>
      <td class="number">${!entry.folder && !isDeleted && formatSize(entry.size)}</td>
      <td class="time">${!entry.folder && shortTime(entry.created)}</td>
      <td class="action desktop-only">${!entry.folder && !isDeleted && html`
        <button class="quiet" aria-label=${`Download ${name}`} title="Download" onClick=${() => download(bucket, entry.key).catch(notifyError)}><${Icon} name="download" /></button>
      `}</td>
    `;
  };
  const chooseAll = html`<input type="checkbox" aria-label="Select all" disabled=${isDeleted || !entries.length}
    checked=${selection.everything || (selection.keys.size > 0 && selection.keys.size === entries.length)}
    onChange=${(event) => selection.set(event.target.checked ? entries.map(({ key }) => key) : [])} />`;
  const columns = [
    { name: chooseAll, className: "choice" },
    sorting.column("Name", "key"),
    isDeleted ? { name: "", className: "number" } : sorting.column("Size", "size", "number"),
    sorting.column(isDeleted ? "Deleted" : "Changed", "created", "time"),
    { name: html`<span class="hidden">Download</span>`, className: "action desktop-only" },
  ];

  let content = html`<${VirtualTable} label="Objects" columns=${columns} count=${entries.length} total=${done ? entries.length : -1}
    row=${row} keyOf=${(index) => entries[index].key} rowClass=${(index) => (selection.everything || selection.keys.has(entries[index].key) ? "selected" : "")}
    onNear=${sorting.near} resetKey=${listingKey + sorting.order} />`;
  if (listing.error && !entries.length) content = html`<${LoadError} error=${listing.error} retry=${listing.reload} />`;
  else if (!entries.length && !done) content = html`<p class="empty" aria-busy="true">Loading…</p>`;
  else if (!entries.length && typed) content = html`<${Empty} icon="search" title="No matching names" />`;
  else if (!entries.length && isDeleted) content = html`<${Empty} icon="trash" title="No deleted objects in this folder" />`;
  else if (!entries.length) {
    content = html`<${Empty} icon="upload" title="Nothing here yet"><p>Drop files or folders on this page to upload them.</p><//>`;
  }

  return html`
    <main class="full">
      <header class="title">
        <${Breadcrumbs} key=${round} bucket=${bucket} folder=${folder} />
        <label class="search"><span class="hidden">Find names that begin with</span><${Icon} name="search" />
          <input type="search" placeholder="Name begins with" value=${typed} onInput=${(event) => setTyped(event.target.value)} /></label>
        <div class="actions">
          ${versioned && isPageAllowed("deleted") && html`<button class="secondary" aria-pressed=${isDeleted ? "true" : "false"} onClick=${() => setDeleted(!isDeleted)}><${Icon} name="restore" /> Deleted</button>`}
          ${isPageAllowed("search") && html`<a class="secondary" role="button" href=${routeUrl(["search", bucket, rest])} title="Search by tags and more">Search by tags</a>`}
          ${isPageAllowed("timeline") && html`<a class="secondary" role="button" href=${routeUrl(["timeline", bucket])} title="Snapshots and undo"><${Icon} name="clock" /> Timeline</a>`}
          ${isPageAllowed("changes") && html`<a class="secondary" role="button" href=${routeUrl(["changes", bucket, folder])}><${Icon} name="overview" /> Live changes</a>`}
          ${isPageAllowed("settings") && html`<a class="secondary" role="button" href=${routeUrl(["settings", bucket])} aria-label="Settings of the bucket"><${Icon} name="settings" /> Settings</a>`}
          <button class="secondary" onClick=${() => setDialog({ shared: folder })}><${Icon} name="share" /> Share this folder</button>
          <button class="secondary" onClick=${() => setDialog("folder")}><${Icon} name="folder" /> New folder</button>
          <${FileButton} folder className="secondary desktop-only" onFiles=${(input) => upload(filesOfInput(input))}>Upload a folder<//>
          <${FileButton} multiple onFiles=${(input) => upload(filesOfInput(input))}><${Icon} name="upload" /> Upload<//>
        </div>
      </header>
      ${sorting.notice}
      ${content}
      <footer class="foot">
        ${selection.keys.size || selection.everything ? html`
          <span role="status">${selection.everything ? "Everything here is selected" : `${formatCount(selection.keys.size)} selected`}</span>
          ${!done && !selection.everything && selection.keys.size === entries.length && html`
            <button class="link" onClick=${() => selection.set([], true)}>Select everything in this folder</button>
          `}
          <button class="link" onClick=${selection.clear}>Clear</button>
          <div class="actions">
            <button class="secondary" onClick=${downloadChosen}><${Icon} name="download" /> Download</button>
            ${selection.keys.size === 1 && html`<button class="secondary" onClick=${() => setDialog({ renamed: [...selection.keys][0] })}><${Icon} name="edit" /> Rename</button>`}
            ${selection.keys.size === 1 && html`<button class="secondary" onClick=${() => setDialog({ shared: [...selection.keys][0] })}><${Icon} name="share" /> Share</button>`}
            <button class="danger" onClick=${() => setDialog("delete")}><${Icon} name="trash" /> Delete</button>
          </div>
        ` : html`
          <span>${entries.length > 0 && `${plural(entries.length, "entry", "entries")}${done || sorting.notice ? "" : ", more below"}`}</span>
          ${listing.error && entries.length > 0 && html`<button class="link" onClick=${listing.reload}>The rest could not be loaded. Try again</button>`}
          ${about.data && html`<span class="muted">${bucket}: ${plural(about.data.objects, versioned ? "version" : "object")}, ${formatSize(about.data.bytes)}</span>`}
        `}
      </footer>
      ${isOver && html`<div class="drop"><${Icon} name="upload" /><strong>Drop to upload to ${baseName(folder) || bucket}</strong></div>`}
      ${dialog === "folder" && html`
        <${FormDialog} title="New folder" action="Create" onSubmit=${addFolder} onClose=${() => setDialog(null)}>
          <label>Name<input name="name" required maxlength="200" autofocus /></label>
        <//>
      `}
      ${dialog === "delete" && html`
        <${Deletion} bucket=${bucket} chosen=${chosen} versioned=${versioned} onDone=${changed} onClose=${() => setDialog(null)} />
      `}
      ${dialog === "zip" && html`<${Zip} bucket=${bucket} folder=${folder} chosen=${chosen} onClose=${() => setDialog(null)} />`}
      ${dialog?.renamed && html`<${Rename} bucket=${bucket} from=${dialog.renamed} versioned=${versioned} onDone=${changed} onClose=${() => setDialog(null)} />`}
      ${dialog?.shared !== undefined && html`
        <${Share} session=${session} bucket=${bucket} name=${dialog.shared} onChange=${() => setRound(round + 1)} onClose=${() => setDialog(null)} />
      `}
      ${query.show && html`
        <${Details} key=${query.show} session=${session} bucket=${bucket} objectKey=${query.show} versioned=${versioned} previous=${neighbour(-1)} next=${neighbour(1)}
          onChange=${refresh} onClose=${() => navigate(["buckets", bucket, folder])} />
      `}
    </main>
  `;
}
