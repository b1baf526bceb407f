// All buckets of the user, with their size, and a dialog to create one.

import { html, useMemo, useState } from "../vendor/preact.js";
import { bucketPath, callApi, hasPermission } from "../parts/api.js";
import { BucketFailures } from "../parts/bucket_failures.js";
import { Connect } from "../parts/connect.js";
import { Dialog, openDialog, openForm } from "../parts/dialog.js";
import { PublicAccessBadge } from "../parts/public_access_badge.js";
import { Badge, Empty, WhenLoaded, useLoaded } from "../parts/fields.js";
import { formatCount, formatSize, plural, shortTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { Field, Switch } from "../parts/inputs.js";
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

// Returns the buckets and folders that the session may use, each with its `name` as `BUCKET` or `BUCKET/PREFIX`.
async function loadBuckets(signal) {
  const { places, may_create: mayAdd } = await callApi("GET", "/places", undefined, { signal });
  return { mayAdd, places: places.map((place) => ({ ...place, name: place.prefix ? `${place.bucket}/${place.prefix}` : place.bucket })) };
}

// The table cells of one bucket. Each visible bucket needs its own request for its usage.
function Bucket({ place: { bucket: name, prefix, created, name: text }, session, status, targets }) {
  const { data: about } = useLoaded((signal) => (prefix ? undefined : callApi("GET", bucketPath(name), undefined, { signal })), [name]);
  const { versioning, object_lock: locked, encrypted, coded, copies } = about ?? {};
  const isPageAllowed = useAllowedBucketPages(session, name);
  return html`
    <td><div class="with-badges"><a class="main name" href=${routeUrl(["buckets", name, prefix])}><${Icon} name=${prefix ? "folder" : "bucket"} /><span>${text}</span></a>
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

const NAME_RULE = "3 to 63 lower-case letters, digits, dots and hyphens";

function addBucket() {
  let created; // so that trying again does not create the bucket twice
  async function add(draft) {
    const name = draft.get("name");
    if (name !== created) await callApi("PUT", bucketPath(name));
    created = name;
    if (draft.has("versions")) await callApi("PUT", bucketPath(name, "/versioning"), { versioning: "enabled" });
    notify(`The bucket ${name} is ready.`);
  }
  const fields = html`
    <${Field} label="Name" name="name" required minlength="3" maxlength="63" pattern="[a-z0-9.\\-]+" title=${NAME_RULE} hint=${NAME_RULE} />
    <${Switch} name="versions">Keep previous versions of changed and deleted objects<//>
  `;
  openForm({ title: "New bucket", action: "Create", fields, onSubmit: add, fieldOf: "name", onDone: () => navigate(["buckets", created, ""]) });
}

const showConnection = () => openDialog(Dialog, { wide: true, title: "Connect a client", children: html`<${Connect} />` });

export function Buckets({ session, status }) {
  const targets = useLoaded((signal) => hasPermission(session, "ReadTargets") && callApi("GET", "/operator/targets", undefined, { signal }), []);
  const buckets = useLoaded(loadBuckets, []);
  const [text, setText] = useState("");
  const shown = useMemo(() => (buckets.data?.places ?? []).filter(({ name }) => name.includes(text.trim())), [buckets.data, text]);
  const mayAdd = buckets.data?.mayAdd;
  const row = (index) => html`<${Bucket} place=${shown[index]} session=${session} status=${status.data} targets=${targets.data?.targets} />`;
  return html`
    <main class="full">
      <header class="title">
        <h1>Buckets</h1>
        ${buckets.data?.places.length > 8 && html`
          <label class="search"><span class="hidden">Find a bucket</span><${Icon} name="search" />
            <input type="search" placeholder="Find a bucket" value=${text} onInput=${(event) => setText(event.target.value)} /></label>
        `}
        <button class="secondary" onClick=${showConnection}>Connect</button>
        ${mayAdd && html`<button onClick=${addBucket}><${Icon} name="plus" /> New bucket</button>`}
      </header>
      <${WhenLoaded} loaded=${buckets}>${() => {
        if (!buckets.data.places.length) return html`<${Empty} icon="bucket" title="No buckets yet"><p>${mayAdd ? "A bucket stores objects, and controls who can read and change them." : "Ask an administrator for access to a bucket or a folder."}</p><//>`;
        if (!shown.length) return html`<${Empty} icon="search" title="No matching buckets" />`;
        return html`<${VirtualTable} label="Buckets" columns=${COLUMNS} count=${shown.length} row=${row} keyOf=${(index) => shown[index].name} resetKey=${text} />`;
      }}<//>
    </main>
  `;
}
