// The timeline of a bucket: its history and its snapshots, newest first, with the actions for each.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi } from "../../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../../parts/dialog.js";
import { CopyField, Empty, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { formatSize, fullTime, plural, relativeTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";
import { routeUrl } from "../../parts/route.js";
import { Clone, Jobs, Restore } from "./jobs.js";
import { SnapshotSettings } from "./snapshot_settings.js";
import { TimelineBreadcrumbs, pointName } from "./points.js";

const RELOAD_MS = 10000;
const DEFAULT_AGE_MS = 600000; // The time field defaults to ten minutes ago.
const SHOWN = 20; // The page shows this many snapshots until the user asks for all.

// Formats a time as the value of a datetime-local field.
const toLocalInputValue = (time) => new Date(time - 60000 * new Date(time).getTimezoneOffset()).toISOString().slice(0, 19);

function Actions({ bucket, point, open }) {
  const name = pointName(point);
  const button = (kind, icon, word, title, label) => html`
    <button class="quiet" aria-label=${label} title=${title} onClick=${() => open({ kind, point })}><${Icon} name=${icon} />${word}</button>
  `;
  return html`
    <a class="quiet" role="button" href=${routeUrl(["past", bucket, ""], { at: point })} aria-label=${`Browse ${name}`}><${Icon} name="folder" />Browse</a>
    <a class="quiet" role="button" href=${routeUrl(["diff", bucket], { from: point })} aria-label=${`Changes since ${name}`} title="Show the changes since then"><${Icon} name="diff" />Changes</a>
    ${button("alias", "share", "Alias", "Read it with an S3 client", `Alias of ${name}`)}
    ${button("clone", "copy", "Clone", "Clone into a new bucket", `Clone ${name}`)}
    ${button("restore", "restore", "Restore", "Restore the bucket to this state", `Restore ${name}`)}
  `;
}

function AnyTime({ bucket, history, open }) {
  const since = Date.parse(history.since);
  const [typed, setTyped] = useState(() => toLocalInputValue(Math.max(since, Date.now() - DEFAULT_AGE_MS)));
  const time = Math.max(Date.parse(typed), since); // The field has whole seconds, so its value may be just before `since`.
  const isKept = Date.parse(typed) + 1000 > since && time <= Math.max(since, Date.now());
  return html`
    <li class="window">
      <span><strong>Any time</strong><small>since ${fullTime(history.since)}</small></span>
      <input type="datetime-local" step="1" aria-label="Time" aria-invalid=${isKept ? undefined : "true"} value=${typed} onInput=${(event) => setTyped(event.target.value)} />
      <span class="buttons">
        ${isKept ? html`<${Actions} bucket=${bucket} point=${new Date(time).toISOString()} open=${open} /><span class="gap" />` : html`<small role="status">This time is outside the history.</small>`}
      </span>
    </li>
  `;
}

const Snapshot = ({ bucket, snapshot: { label, created, scheduled, held_bytes: held }, open }) => html`
  <li>
    <span><strong>${label}</strong><small>${fullTime(created)}, ${relativeTime(created)}${scheduled ? ", by the schedule" : ""}</small></span>
    <span class="muted nowrap" title="Size of the overwritten and deleted objects that this snapshot keeps">holds ${formatSize(held)}</span>
    <span class="buttons">
      <${Actions} bucket=${bucket} point=${label} open=${open} />
      <button class="quiet" aria-label=${`Remove ${label}`} onClick=${() => open({ kind: "remove", point: label })}><${Icon} name="trash" />Remove</button>
    </span>
  </li>
`;

function Points({ bucket, past: { snapshots, history, kept_objects: objects, kept_bytes: bytes }, open }) {
  const [shown, setShown] = useState(SHOWN);
  return html`
    <section class="card">
      <header><h2>Snapshots and history</h2>${objects > 0 && html`<span class="muted">They keep ${plural(objects, "overwritten or deleted object")}, ${formatSize(bytes)}</span>`}</header>
      ${!snapshots.length && !history ? html`
        <${Empty} icon="clock" title="No snapshots yet">
          <p>A snapshot keeps the bucket as it is now. It uses space only for objects that are later overwritten or deleted.</p>
        <//>
      ` : html`
        <ol class="timeline" aria-label="Timeline">
          ${history && html`<${AnyTime} bucket=${bucket} history=${history} open=${open} />`}
          ${snapshots.toReversed().slice(0, shown).map((one) => html`<${Snapshot} key=${one.alias} bucket=${bucket} snapshot=${one} open=${open} />`)}
        </ol>
        ${snapshots.length > shown && html`<button class="link" onClick=${() => setShown(Infinity)}>Show ${plural(snapshots.length - shown, "older snapshot")}</button>`}
      `}
    </section>
  `;
}

function Alias({ bucket, point, onClose }) {
  const found = useLoaded((signal) => callApi("GET", bucketPath(bucket, `/alias?${new URLSearchParams({ at: point })}`), undefined, { signal }), [point]);
  return html`
    <${Dialog} title="Read it with an S3 client" onClose=${onClose}>
      <${WhenLoaded} loaded=${found}>${({ alias }) => html`<${CopyField} label="Alias" text=${alias} />`}<//>
      <p class="muted">Use the alias in place of the bucket's name. It is a read-only bucket that shows ${bucket} as of ${pointName(point)}.</p>
    <//>
  `;
}

export function Timeline({ route: { name: bucket } }) {
  const [{ kind, point, prefix }, open] = useState({});
  const [round, setRound] = useState(0);
  const past = useLoaded((signal) => callApi("GET", bucketPath(bucket, "/snapshots"), undefined, { signal }), [bucket, round], RELOAD_MS);
  const changed = () => setRound((number) => number + 1);
  const close = () => open({});
  async function take(form) {
    const { label } = await callApi("POST", bucketPath(bucket, "/snapshots"), { label: form.get("label").trim() });
    notify(`The snapshot ${label} was created.`);
    changed();
  }
  async function remove() {
    await callApi("DELETE", bucketPath(bucket, `/snapshots/${encodeURIComponent(point)}`));
    notify(`The snapshot ${point} was removed.`);
    changed();
  }
  return html`
    <main>
      <header class="title">
        <${TimelineBreadcrumbs} bucket=${bucket} />
        <button onClick=${() => open({ kind: "take" })}><${Icon} name="plus" /> Take a snapshot</button>
      </header>
      <${Jobs} bucket=${bucket} round=${round} onUndo=${(label, below) => open({ kind: "restore", point: label, prefix: below })} />
      <${WhenLoaded} loaded=${past}>${(found) => html`
        <${Points} bucket=${bucket} past=${found} open=${open} />
        <${SnapshotSettings} bucket=${bucket} past=${found} onChange=${changed} />
      `}<//>
      ${kind === "take" && html`
        <${FormDialog} title="Take a snapshot" action="Take" onSubmit=${take} onClose=${close}>
          <label>Label<input name="label" required autofocus placeholder="before-cleanup" /></label>
        <//>
      `}
      ${kind === "remove" && html`
        <${Confirm} title="Remove the snapshot" action="Remove permanently" onSubmit=${remove} onClose=${close}>
          Objects that exist only in <strong>${point}</strong> will be deleted, and the snapshot's alias will stop working.
        <//>
      `}
      ${kind === "alias" && html`<${Alias} bucket=${bucket} point=${point} onClose=${close} />`}
      ${kind === "restore" && html`<${Restore} bucket=${bucket} point=${point} folder=${prefix} onStart=${changed} onClose=${close} />`}
      ${kind === "clone" && html`<${Clone} bucket=${bucket} point=${point} onStart=${changed} onClose=${close} />`}
    </main>
  `;
}
