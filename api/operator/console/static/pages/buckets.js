// All buckets of the user, with their size, and a dialog to create one.

import { html, useMemo, useState } from "../vendor/preact.js";
import { bucketPath, callApi, hasPermission, queryString } from "../parts/api.js";
import { BucketFailures } from "../parts/bucket_failures.js";
import { Connect } from "../parts/connect.js";
import { Dialog, FormDialog } from "../parts/dialog.js";
import { PublicAccessBadge } from "../parts/public_access_badge.js";
import { Badge, Empty, WhenLoaded, useLoaded } from "../parts/fields.js";
import { formatCount, formatSize, plural, shortTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { notify } from "../parts/notices.js";
import { useAllowedBucketPages } from "../parts/allowed_pages.js";
import { navigate, routeUrl } from "../parts/route.js";
import { VirtualTable } from "../parts/virtual_table.js";

const COLUMNS = [
  { name: "Name" },
  { name: "Stored as", className: "scheme desktop-only" },
  { name: "Objects", className: "number desktop-only" },
  { name: "Size", className: "number" },
  { name: "Created", className: "time" },
  { name: html`<span class="hidden">Settings</span>`, className: "action" },
];

async function loadBuckets(session, signal) {
  if (session.places) { // a key that is limited to some buckets may not list all buckets
    const names = [...new Set(session.places.map((resource) => resource.split("/")[0]))];
    return names.map((name) => ({ name, places: session.places.filter((resource) => resource.startsWith(`${name}/`)) }));
  }
  const found = [];
  let cursor;
  do {
    const page = await callApi("GET", `/rest/buckets${queryString({ limit: 1000, cursor })}`, undefined, { signal });
    found.push(...page.buckets);
    cursor = page.cursor;
  } while (cursor);
  return found;
}

// The table cells of one bucket. Each visible bucket needs its own request for its usage.
function Bucket({ bucket, session, status, targets }) {
  const { data: about } = useLoaded((signal) => callApi("GET", bucketPath(bucket.name), undefined, { signal }), [bucket.name]);
  const { name, created, versioning, object_lock: locked, encrypted, coded, copies, places } = { ...bucket, ...about };
  const first = places?.[0]?.slice(name.length + 1) ?? "";
  const isPageAllowed = useAllowedBucketPages(session, name);
  return html`
    <td><div class="with-badges"><a class="main name" href=${routeUrl(["buckets", name, first])}><${Icon} name="bucket" /><span>${name}</span></a>
      <${PublicAccessBadge} bucket=${name} />
      ${about && html`<${BucketFailures} about=${about} status=${status} targets=${targets} hasSettings=${isPageAllowed("settings")} />`}
      ${Object.entries({ versions: versioning === "enabled", lock: locked, encrypted }).map(([text, isOn]) => isOn && html`<${Badge} kind="desktop-only">${text}<//>`)}</div></td>
    <td class="scheme desktop-only">${coded ? `EC ${coded}` : copies && plural(copies, "copy", "copies")}</td>
    <td class="number desktop-only">${about && formatCount(about.objects)}</td>
    <td class="number">${about && formatSize(about.bytes)}</td>
    <td class="time">${shortTime(created)}</td>
    <td class="action">${isPageAllowed("settings") && html`<a class="quiet" role="button" href=${routeUrl(["settings", name])} aria-label=${`Settings of ${name}`} title="Settings"><${Icon} name="settings" /></a>`}</td>
  `;
}

export function Buckets({ session, status }) {
  const targets = useLoaded((signal) => hasPermission(session, "ReadTargets") && callApi("GET", "/operator/targets", undefined, { signal }), []);
  const buckets = useLoaded((signal) => loadBuckets(session, signal), []);
  const [isAdding, setAdding] = useState(false);
  const [isConnecting, setConnecting] = useState(false);
  const [text, setText] = useState("");
  const shown = useMemo(() => (buckets.data ?? []).filter(({ name }) => name.includes(text.trim())), [buckets.data, text]);
  const mayAdd = !session.places;

  async function add(form) {
    const name = form.get("name").trim();
    await callApi("PUT", bucketPath(name));
    if (form.get("versions")) await callApi("PUT", bucketPath(name, "/versioning"), { versioning: "enabled" });
    notify(`The bucket ${name} is ready.`);
    navigate(["buckets", name, ""]);
  }
  const row = (index) => html`<${Bucket} bucket=${shown[index]} session=${session} status=${status.data} targets=${targets.data?.targets} />`;
  return html`
    <main class="full">
      <header class="title">
        <h1>Buckets</h1>
        ${buckets.data?.length > 8 && html`
          <label class="search"><span class="hidden">Find a bucket</span><${Icon} name="search" />
            <input type="search" placeholder="Find a bucket" value=${text} onInput=${(event) => setText(event.target.value)} /></label>
        `}
        <button class="secondary" onClick=${() => setConnecting(true)}>Connect</button>
        ${mayAdd && html`<button onClick=${() => setAdding(true)}><${Icon} name="plus" /> New bucket</button>`}
      </header>
      <${WhenLoaded} loaded=${buckets}>${() => {
        if (!buckets.data.length) return html`<${Empty} icon="bucket" title="No buckets yet"><p>A bucket stores objects, and controls who can read and change them.</p><//>`;
        if (!shown.length) return html`<${Empty} icon="search" title="No matching buckets" />`;
        return html`<${VirtualTable} label="Buckets" columns=${COLUMNS} count=${shown.length} row=${row} keyOf=${(index) => shown[index].name} resetKey=${text} />`;
      }}<//>
      ${isConnecting && html`<${Dialog} wide title="Connect a client" onClose=${() => setConnecting(false)}><${Connect} /><//>`}
      ${isAdding && html`
        <${FormDialog} title="New bucket" action="Create" onSubmit=${add} onClose=${() => setAdding(false)}>
          <label>Name
            <input name="name" required minlength="3" maxlength="63" pattern="[a-z0-9.\\-]+" autocapitalize="off" spellcheck="false" autofocus
              title="3 to 63 lower-case letters, digits, dots and hyphens" />
            <small>3 to 63 lower-case letters, digits, dots and hyphens</small>
          </label>
          <label><input type="checkbox" name="versions" role="switch" /> Keep previous versions of changed and deleted objects</label>
        <//>
      `}
    </main>
  `;
}
