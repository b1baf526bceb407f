// The timeline of a bucket: its history and its snapshots, newest first, with the actions for each.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, getter } from "../../parts/api.js";
import { Dialog, openConfirm, openDialog, openForm } from "../../parts/dialog.js";
import { CopyField, Empty, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { formatSize, fullTime, plural, relativeTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Field } from "../../parts/inputs.js";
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

function Actions({ bucket, point }) {
  const name = pointName(point);
  const button = (View, icon, word, title, label) => html`
    <button class="quiet" aria-label=${label} title=${title} onClick=${() => openDialog(View, { bucket, point })}><${Icon} name=${icon} />${word}</button>
  `;
  return html`
    <a class="quiet" role="button" href=${routeUrl(["past", bucket, ""], { at: point })} aria-label=${`Browse ${name}`}><${Icon} name="folder" />Browse</a>
    <a class="quiet" role="button" href=${routeUrl(["diff", bucket], { from: point })} aria-label=${`Changes since ${name}`} title="Show the changes since then"><${Icon} name="diff" />Changes</a>
    ${button(Alias, "share", "Alias", "Read it with an S3 client", `Alias of ${name}`)}
    ${button(Clone, "copy", "Clone", "Clone into a new bucket", `Clone ${name}`)}
    ${button(Restore, "restore", "Restore", "Restore the bucket to this state", `Restore ${name}`)}
  `;
}

function AnyTime({ bucket, history }) {
  const since = Date.parse(history.since);
  const [typed, setTyped] = useState(() => toLocalInputValue(Math.max(since, Date.now() - DEFAULT_AGE_MS)));
  const time = Math.max(Date.parse(typed), since); // The field has whole seconds, so its value may be just before `since`.
  const isKept = Date.parse(typed) + 1000 > since && time <= Math.max(since, Date.now());
  return html`
    <li class="window">
      <span><strong>Any time</strong><small>since ${fullTime(history.since)}</small></span>
      <input type="datetime-local" step="1" aria-label="Time" aria-invalid=${isKept ? undefined : "true"} value=${typed} onInput=${(event) => setTyped(event.target.value)} />
      <span class="buttons">
        ${isKept ? html`<${Actions} bucket=${bucket} point=${new Date(time).toISOString()} /><span class="gap" />` : html`<small role="status">This time is outside the history.</small>`}
      </span>
    </li>
  `;
}

const openRemoval = (bucket, label) => openConfirm({
  title: "Remove the snapshot",
  action: "Remove permanently",
  text: html`Objects that exist only in <strong>${label}</strong> will be deleted, and the snapshot's alias will stop working.`,
  onSubmit: () => callApi("DELETE", bucketPath(bucket, `/snapshots/${encodeURIComponent(label)}`)),
  notice: `The snapshot ${label} was removed.`,
});

const Snapshot = ({ bucket, snapshot: { label, created, scheduled, held_bytes: held } }) => html`
  <li>
    <span><strong>${label}</strong><small>${fullTime(created)}, ${relativeTime(created)}${scheduled ? ", by the schedule" : ""}</small></span>
    <span class="muted nowrap" title="Size of the overwritten and deleted objects that this snapshot keeps">holds ${formatSize(held)}</span>
    <span class="buttons">
      <${Actions} bucket=${bucket} point=${label} />
      <button class="quiet" aria-label=${`Remove ${label}`} onClick=${() => openRemoval(bucket, label)}><${Icon} name="trash" />Remove</button>
    </span>
  </li>
`;

function Points({ bucket, past: { snapshots, history, kept_objects: objects, kept_bytes: bytes } }) {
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
          ${history && html`<${AnyTime} bucket=${bucket} history=${history} />`}
          ${snapshots.toReversed().slice(0, shown).map((one) => html`<${Snapshot} key=${one.alias} bucket=${bucket} snapshot=${one} />`)}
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

const openNewSnapshot = (bucket) => openForm({
  title: "Take a snapshot",
  action: "Take",
  fieldOf: "label",
  fields: html`<${Field} label="Label" name="label" required placeholder="before-cleanup" />`,
  onSubmit: (form) => callApi("POST", bucketPath(bucket, "/snapshots"), { label: form.get("label").trim() }),
  onDone: ({ label }) => notify(`The snapshot ${label} was created.`),
});

export function Timeline({ route: { name: bucket } }) {
  const past = useCurrent(getter(bucketPath(bucket, "/snapshots")), [bucket], RELOAD_MS);
  return html`
    <main>
      <header class="title">
        <${TimelineBreadcrumbs} bucket=${bucket} />
        <button onClick=${() => openNewSnapshot(bucket)}><${Icon} name="plus" /> Take a snapshot</button>
      </header>
      <${Jobs} bucket=${bucket} />
      <${WhenLoaded} loaded=${past}>${(found) => html`
        <${Points} bucket=${bucket} past=${found} />
        <${SnapshotSettings} bucket=${bucket} past=${found} />
      `}<//>
    </main>
  `;
}
