// All buckets of the user, with their size, and a dialog to create one.

import { html, useEffect, useMemo, useState } from "../vendor/preact.js";
import { bucketPath, call, query } from "../parts/api.js";
import { Connect } from "../parts/connect.js";
import { Dialog, FormDialog } from "../parts/dialog.js";
import { Exposure } from "../parts/exposure.js";
import { Badge, Empty, Waiting, useLoaded } from "../parts/fields.js";
import { count, size, when } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { notify } from "../parts/notices.js";
import { go, to } from "../parts/route.js";
import { Rows } from "../parts/rows.js";

const COLUMNS = [
  { name: "Name" },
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

// The cells with the usage, which is a request for each bucket in view.
function Usage({ name }) {
  const [usage, setUsage] = useState();
  useEffect(() => {
    const aborter = new AbortController();
    call("GET", bucketPath(name), undefined, { signal: aborter.signal }).then(setUsage, () => {});
    return () => aborter.abort();
  }, [name]);
  return html`
    <td class="number spare">${usage && count(usage.objects)}</td>
    <td class="number">${usage && size(usage.bytes)}</td>
  `;
}

export function Buckets({ session }) {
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
  const row = (index) => {
    const { name, created, versioning, object_lock: locked, encrypted, places } = shown[index];
    const first = places?.[0]?.slice(name.length + 1) ?? "";
    return html`
      <td><div class="marked"><a class="main name" href=${to(["buckets", name, first])}><${Icon} name="bucket" /><span>${name}</span></a>
        <${Exposure} bucket=${name} />
        ${Object.entries({ versions: versioning === "enabled", lock: locked, encrypted }).map(([text, isOn]) => isOn && html`<${Badge} kind="spare">${text}<//>`)}</div></td>
      <${Usage} name=${name} />
      <td class="time">${when(created)}</td>
      <td class="action"><a class="quiet" role="button" href=${to(["settings", name])} aria-label=${`Settings of ${name}`} title="Settings"><${Icon} name="settings" /></a></td>
    `;
  };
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
