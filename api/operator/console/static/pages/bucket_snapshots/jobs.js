// The dialogs that restore and clone a bucket, and the list of a bucket's jobs with their progress.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Badge, ObjectErrors, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { FolderField } from "../../parts/folder_field.js";
import { formatCount, plural, relativeTime, toSentence } from "../../parts/format.js";
import { notifyError } from "../../parts/notices.js";
import { routeUrl } from "../../parts/route.js";
import { pointName } from "./points.js";

const PROGRESS_MS = 2000;
const STEPS_SHOWN = 100;
const FINISHED_JOBS_SHOWN = 3;

const STEPS = { create: ["good", "restore"], replace: ["warn", "replace"], delete: ["bad", "delete"], keep: ["", "keep"], skip: ["bad", "skip"] };
const STATES = { running: "warn", done: "good", failed: "bad" };

const describeCounts = (counts, words) => Object.entries(words).filter(([name]) => counts[name]).map(([name, text]) => `${formatCount(counts[name])} ${text}`).join(", ");

// Loads all pages of a plan, and returns their summed counts and the first steps.
async function loadPlan(bucket, job, signal) {
  const plan = { counts: {}, steps: [] };
  let cursor;
  do {
    const page = await callApi("POST", bucketPath(bucket, `/jobs/plan${queryString({ cursor })}`), job, { signal });
    for (const [name, number] of Object.entries(page.counts)) plan.counts[name] = (plan.counts[name] ?? 0) + number;
    plan.steps = [...plan.steps, ...page.steps].slice(0, STEPS_SHOWN);
    cursor = page.next_cursor;
  } while (cursor);
  return plan;
}

const EncryptionWarnings = ({ counts }) => html`
  ${counts.plain > 0 && html`<p>${plural(counts.plain, "object is", "objects are")} restored unencrypted. To fix this, encrypt the existing objects in the bucket's settings.</p>`}
  ${counts.weaker > 0 && html`<p>${plural(counts.weaker, "object keeps", "objects keep")} weaker encryption than the bucket's default or the replaced object.</p>`}
`;

function Plan({ counts, steps }) {
  const words = { created: "to restore", replaced: "to replace", deleted: "to delete", kept: "to keep", skipped: "that cannot be changed" };
  return html`
    <p role="status"><strong>${toSentence(describeCounts(counts, words) || "Nothing has changed since then")}</strong></p>
    <${EncryptionWarnings} counts=${counts} />
    ${steps.length > 0 && html`
      <div class="events plan" tabindex="0" role="region" aria-label="Plan"><ol>
        ${steps.map(({ key, action, message }) => html`<li key=${key}><${Badge} kind=${STEPS[action][0]}>${STEPS[action][1]}<//><span>${key}</span><span class="muted">${message}</span></li>`)}
      </ol></div>
      ${steps.length === STEPS_SHOWN && html`<small>Only the first ${STEPS_SHOWN} changes are shown.</small>`}
    `}
  `;
}

export function Restore({ bucket, point, folder = "", onStart, onClose }) {
  const [prefix, setPrefix] = useState(folder);
  const [keepsNew, setKeepsNew] = useState(false);
  const job = { kind: "restore", to: point, prefix, keep_new: keepsNew };
  const plan = useLoaded((signal) => loadPlan(bucket, job, signal), [JSON.stringify(job)]);
  return html`
    <${FormDialog} wide title=${`Restore ${bucket} to ${pointName(point)}`} action="Restore" onSubmit=${() => callApi("POST", bucketPath(bucket, "/jobs"), job).then(onStart)} onClose=${onClose}>
      <${FolderField} initial=${folder} onChange=${setPrefix} />
      <label><input type="checkbox" role="switch" checked=${keepsNew} onChange=${(event) => setKeepsNew(event.target.checked)} /> Keep objects that were created since</label>
      <${WhenLoaded} loaded=${plan}>${(found) => html`<${Plan} ...${found} />`}<//>
      <p class="muted">A snapshot of the current state is taken first, so that you can undo the restore.</p>
    <//>
  `;
}

export function Clone({ bucket, point, onStart, onClose }) {
  const start = (form) => callApi("POST", bucketPath(bucket, "/jobs"), { kind: "clone", at: point, into: form.get("name").trim(), prefix: form.get("prefix") }).then(onStart);
  return html`
    <${FormDialog} title=${`Clone ${pointName(point)}`} action="Clone" onSubmit=${start} onClose=${onClose}>
      <label>Name of the new bucket<input name="name" required minlength="3" maxlength="63" autofocus /></label>
      <${FolderField} />
      <p class="muted">The new bucket is private and writable. It shares the stored content with ${bucket}, so nothing is copied.</p>
    <//>
  `;
}

function Job({ bucket, job, onUndo, onChange }) {
  const done = describeCounts(job.counts, { created: job.kind === "restore" ? "restored" : "created", replaced: "replaced", deleted: "deleted", skipped: "skipped" });
  const cancel = () => callApi("DELETE", bucketPath(bucket, `/jobs/${encodeURIComponent(job.id)}`)).then(onChange, notifyError);
  const [into] = job.target.split("/");
  const prefix = job.target.slice(into.length + 1);
  const titles = {
    restore: `Restore of ${prefix || bucket} to ${pointName(job.source.split(" at ").at(-1))}`,
    clone: html`Clone into <a href=${routeUrl(["buckets", into, ""])}>${into}</a>`,
    rename: `Rename of ${job.source} to ${job.target}`,
  };
  return html`
    <li>
      <div class="inline">
        <span><strong>${titles[job.kind]}</strong> <${Badge} kind=${STATES[job.state]}>${job.state}<//>
          <small>${toSentence(done || "No changes")} Started ${relativeTime(job.started)} by ${job.started_by}.</small></span>
        ${job.state === "running" && html`<button class="secondary" onClick=${cancel}>Cancel</button>`}
        ${job.state !== "running" && job.undo && html`<button class="secondary" onClick=${() => onUndo(job.undo, prefix)}>Undo</button>`}
      </div>
      ${job.state === "running" && html`<progress aria-label="Running" />`}
      <${EncryptionWarnings} counts=${job.counts} />
      ${job.error && html`<p class="problem" role="alert">${toSentence(job.error)}</p>`}
      ${job.skipped.length > 0 && html`<${ObjectErrors} title=${`${plural(job.counts.skipped, "object")} could not be changed:`} items=${job.skipped} />`}
    </li>
  `;
}

// Lists the running jobs and the most recent finished jobs. A change of `round` reloads the list without waiting for
// the next poll.
export function Jobs({ bucket, round, onUndo }) {
  const found = useLoaded((signal) => callApi("GET", bucketPath(bucket, "/jobs"), undefined, { signal }), [bucket, round], PROGRESS_MS);
  const jobs = (found.data?.jobs ?? []).toSorted((a, b) => b.id - a.id).filter(({ state }, index) => state === "running" || index < FINISHED_JOBS_SHOWN);
  return jobs.length > 0 && html`
    <section class="card"><h2>Jobs</h2>
      ${found.error && html`<p class="problem" role="alert">This list may be out of date. ${toSentence(found.error.message)}</p>`}
      <ul class="plain jobs">${jobs.map((job) => html`<${Job} key=${job.id} bucket=${bucket} job=${job} onUndo=${onUndo} onChange=${found.reload} />`)}</ul>
    </section>
  `;
}
