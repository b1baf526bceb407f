// The dialogs that restore and clone a bucket, and the list of a bucket's jobs with their progress.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, getter, queryString } from "../../parts/api.js";
import { FormDialog, openConfirm, openDialog } from "../../parts/dialog.js";
import { Badge, ObjectErrors, useCurrent } from "../../parts/fields.js";
import { FolderField } from "../../parts/folder_field.js";
import { Plan } from "../../parts/form.js";
import { formatCount, plural, relativeTime, toSentence } from "../../parts/format.js";
import { Field, Switch } from "../../parts/inputs.js";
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

function RestorePlan({ counts, steps }) {
  const words = { created: "to restore", replaced: "to replace", deleted: "to delete", kept: "to keep", skipped: "that cannot be changed" };
  return html`
    <p><strong>${toSentence(describeCounts(counts, words) || "Nothing has changed since then")}</strong></p>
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
  const jobOf = (form) => ({ kind: "restore", to: point, prefix: form.get("prefix"), keep_new: form.has("keep_new") });
  const start = (form) => callApi("POST", bucketPath(bucket, "/jobs"), jobOf(form));
  return html`
    <${FormDialog} wide title=${`Restore ${bucket} to ${pointName(point)}`} action="Restore" onSubmit=${start} onDone=${onStart} onClose=${onClose}>
      <${FolderField} initial=${folder} />
      <${Switch} name="keep_new">Keep objects that were created since<//>
      <${Plan} load=${(form, signal) => loadPlan(bucket, jobOf(form), signal)}>${(found) => html`<${RestorePlan} ...${found} />`}<//>
      <p class="muted">A snapshot of the current state is taken first, so that you can undo the restore.</p>
    <//>
  `;
}

export function Clone({ bucket, point, onClose }) {
  const start = (form) => callApi("POST", bucketPath(bucket, "/jobs"), { kind: "clone", at: point, into: form.get("name").trim(), prefix: form.get("prefix") });
  return html`
    <${FormDialog} title=${`Clone ${pointName(point)}`} action="Clone" fieldOf="name" onSubmit=${start} onClose=${onClose}>
      <${Field} label="Name of the new bucket" name="name" required minlength="3" maxlength="63" />
      <${FolderField} />
      <p class="muted">The new bucket is private and writable. It shares the stored content with ${bucket}, so nothing is copied.</p>
    <//>
  `;
}

function Job({ bucket, job }) {
  const done = describeCounts(job.counts, { created: job.kind === "restore" ? "restored" : "created", replaced: "replaced", deleted: "deleted", skipped: "skipped" });
  const cancel = () => openConfirm({
    title: "Stop the job",
    action: "Stop",
    text: "The objects that the job has already changed stay as they are.",
    onSubmit: () => callApi("DELETE", bucketPath(bucket, `/jobs/${encodeURIComponent(job.id)}`)),
  });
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
        ${job.state === "running" && html`<button class="secondary" onClick=${cancel}>Stop</button>`}
        ${job.state !== "running" && job.undo && html`<button class="secondary" onClick=${() => openDialog(Restore, { bucket, point: job.undo, folder: prefix })}>Undo</button>`}
      </div>
      ${job.state === "running" && html`<progress aria-label="Running" />`}
      <${EncryptionWarnings} counts=${job.counts} />
      ${job.error && html`<p class="problem" role="alert">${toSentence(job.error)}</p>`}
      ${job.skipped.length > 0 && html`<${ObjectErrors} title=${`${plural(job.counts.skipped, "object")} could not be changed:`} items=${job.skipped} />`}
    </li>
  `;
}

// Lists the running jobs and the most recent finished jobs.
export function Jobs({ bucket }) {
  const found = useCurrent(getter(bucketPath(bucket, "/jobs")), [bucket], PROGRESS_MS);
  const jobs = (found.data?.jobs ?? []).toSorted((a, b) => b.id - a.id).filter(({ state }, index) => state === "running" || index < FINISHED_JOBS_SHOWN);
  return jobs.length > 0 && html`
    <section class="card"><h2>Jobs</h2>
      ${found.error && html`<p class="problem" role="alert">This list may be out of date. ${toSentence(found.error.message)}</p>`}
      <ul class="plain jobs">${jobs.map((job) => html`<${Job} key=${job.id} bucket=${bucket} job=${job} />`)}</ul>
    </section>
  `;
}
