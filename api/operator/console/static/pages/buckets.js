// All buckets of the user, with their size, and a dialog to create one.

import { html, useMemo, useState } from "../vendor/preact.js";
import { bucketPath, call, may, query } from "../parts/api.js";
import { BucketFailures } from "../parts/bucket_failures.js";
import { Connect } from "../parts/connect.js";
import { Dialog, FormDialog } from "../parts/dialog.js";
import { Exposure } from "../parts/exposure.js";
import { Badge, Empty, Waiting, useLoaded } from "../parts/fields.js";
import { count, plural, size, when } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { notify } from "../parts/notices.js";
import { useOffers } from "../parts/offers.js";
import { go, to } from "../parts/route.js";
import { Rows } from "../parts/rows.js";

const COLUMNS = [
  { name: "Name" },
  { name: "Stored as", className: "scheme spare" },
  { name: "Objects", className: "number spare" },
  { name: "Size", className: "number" },
  { name: "Created", className: "time" },
  { name: html`<span class="hidden">Settings</span>`, className: "action" },
];

async function loadBuckets(session, signal) {
  if (session.places) { // a key for some buckets may not list others
    const names = [...new Set(session.places.map((place) => place.split("/")[0]))];
    return names.map((name) => ({ name, places: session.places.filter((place) => place.startsWith(`${name}/`)) }));
  }
  const found = [];
  let cursor;
  do {
    const page = await call("GET", `/rest/buckets${query({ limit: 1000, cursor })}`, undefined, { signal });
    found.push(...page.buckets);
    cursor = page.cursor;
  } while (cursor);
  return found;
}

// The cells of a bucket. Its usage is a request for each bucket in view.
function Bucket({ bucket, session, status, targets }) {
  const { data: about } = useLoaded((signal) => call("GET", bucketPath(bucket.name), undefined, { signal }), [bucket.name]);
  const { name, created, versioning, object_lock: locked, encrypted, coded, copies, places } = { ...bucket, ...about };
  const first = places?.[0]?.slice(name.length + 1) ?? "";
  const isOffered = useOffers(session, name);
  return html`
    <td><div class="marked"><a class="main name" href=${to(["buckets", name, first])}><${Icon} name="bucket" /><span>${name}</span></a>
      <${Exposure} bucket=${name} />
      ${about && html`<${BucketFailures} about=${about} status=${status} targets=${targets} hasSettings=${isOffered("settings")} />`}
      ${Object.entries({ versions: versioning === "enabled", lock: locked, encrypted }).map(([text, isOn]) => isOn && html`<${Badge} kind="spare">${text}<//>`)}</div></td>
    <td class="scheme spare">${coded ? `coded ${coded}` : copies && plural(copies, "copy", "copies")}</td>
    <td class="number spare">${about && count(about.objects)}</td>
    <td class="number">${about && size(about.bytes)}</td>
    <td class="time">${when(created)}</td>
    <td class="action">${isOffered("settings") && html`<a class="quiet" role="button" href=${to(["settings", name])} aria-label=${`Settings of ${name}`} title="Settings"><${Icon} name="settings" /></a>`}</td>
  `;
}

export function Buckets({ session, status }) {
  const targets = useLoaded((signal) => may(session, "ReadTargets") && call("GET", "/operator/targets", undefined, { signal }), []);
  const buckets = useLoaded((signal) => loadBuckets(session, signal), []);
  const [isAdding, setAdding] = useState(false);
  const [isConnecting, setConnecting] = useState(false);
  const [text, setText] = useState("");
  const shown = useMemo(() => (buckets.data ?? []).filter(({ name }) => name.includes(text.trim())), [buckets.data, text]);
  const mayAdd = !session.places;

  async function add(form) {
    const name = form.get("name").trim();
    await call("PUT", bucketPath(name));
    if (form.get("versions")) await call("PUT", bucketPath(name, "/versioning"), { versioning: "enabled" });
    notify(`The bucket ${name} is ready.`);
    go(["buckets", name, ""]);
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
      <${Waiting} loaded=${buckets}>${() => {
        if (!buckets.data.length) return html`<${Empty} icon="bucket" title="No buckets yet"><p>A bucket holds files and says who may read and change them.</p><//>`;
        if (!shown.length) return html`<${Empty} icon="search" title="No bucket has this in its name" />`;
        return html`<${Rows} label="Buckets" columns=${COLUMNS} count=${shown.length} row=${row} keyOf=${(index) => shown[index].name} resetKey=${text} />`;
      }}<//>
      ${isConnecting && html`<${Dialog} wide title="Connect a client" onClose=${() => setConnecting(false)}><${Connect} /><//>`}
      ${isAdding && html`
        <${FormDialog} title="New bucket" action="Create" onSubmit=${add} onClose=${() => setAdding(false)}>
          <label>Name
            <input name="name" required minlength="3" maxlength="63" pattern="[a-z0-9.\\-]+" autocapitalize="off" spellcheck="false" autofocus
              title="3 to 63 lower-case letters, digits, dots and hyphens" />
            <small>3 to 63 lower-case letters, digits, dots and hyphens</small>
          </label>
          <label><input type="checkbox" name="versions" role="switch" /> Keep former versions of changed and deleted objects</label>
        <//>
      `}
    </main>
  `;
}
