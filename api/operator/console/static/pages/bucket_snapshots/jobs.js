// Restore and clone: their dialogs, with the plan of a restore, and the jobs of a bucket with their progress.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Badge, Problems, Waiting, useLoaded } from "../../parts/fields.js";
import { ago, count, plural, sentence } from "../../parts/format.js";
import { failed } from "../../parts/notices.js";
import { to } from "../../parts/route.js";
import { pointName } from "./points.js";

const PROGRESS_MS = 2000;
const STEPS_SHOWN = 100;
const ENDED_SHOWN = 3;

const STEPS = { create: ["good", "back"], replace: ["warn", "replace"], delete: ["bad", "delete"], keep: ["", "keep"], skip: ["bad", "skip"] };
const STATES = { running: "warn", done: "good", failed: "bad" };

const inWords = (counts, words) => Object.entries(words).filter(([name]) => counts[name]).map(([name, text]) => `${count(counts[name])} ${text}`).join(", ");

// Loads all pages of a plan, and returns their summed counts and the first steps.
async function loadPlan(bucket, job, signal) {
  const plan = { counts: {}, steps: [] };
  let cursor;
  do {
    const page = await call("POST", bucketPath(bucket, `/jobs/plan${query({ cursor })}`), job, { signal });
    for (const [name, number] of Object.entries(page.counts)) plan.counts[name] = (plan.counts[name] ?? 0) + number;
    plan.steps = [...plan.steps, ...page.steps].slice(0, STEPS_SHOWN);
    cursor = page.next_cursor;
  } while (cursor);
  return plan;
}

const Plain = ({ counts }) => html`
  ${counts.plain > 0 && html`<p>${plural(counts.plain, "object comes", "objects come")} back unencrypted. To encrypt them, encrypt the existing objects of the bucket.</p>`}
  ${counts.weaker > 0 && html`<p>${plural(counts.weaker, "object keeps", "objects keep")} a weaker encryption than that of the bucket or of the replaced object.</p>`}
`;

function Plan({ counts, steps }) {
  const words = { created: "to bring back", replaced: "to replace", deleted: "to delete", kept: "new to keep", skipped: "that cannot be changed" };
  return html`
    <p role="status"><strong>${sentence(inWords(counts, words) || "Nothing has changed since")}</strong></p>
    <${Plain} counts=${counts} />
    ${steps.length > 0 && html`
      <div class="events plan" tabindex="0" role="region" aria-label="Plan"><ol>
        ${steps.map(({ key, action, message }) => html`<li key=${key}><${Badge} kind=${STEPS[action][0]}>${STEPS[action][1]}<//><span>${key}</span><span class="soft">${message}</span></li>`)}
      </ol></div>
      ${steps.length === STEPS_SHOWN && html`<small>These are the first ${STEPS_SHOWN}.</small>`}
    `}
  `;
}

export function Restore({ bucket, point, folder = "", onStart, onClose }) {
  const [prefix, setPrefix] = useState(folder);
  const [keepsNew, setKeepsNew] = useState(false);
  const job = { kind: "restore", to: point, prefix, keep_new: keepsNew };
  const plan = useLoaded((signal) => loadPlan(bucket, job, signal), [JSON.stringify(job)]);
  return html`
    <${FormDialog} wide title=${`Restore ${bucket} to ${pointName(point)}`} action="Restore" onSubmit=${() => call("POST", bucketPath(bucket, "/jobs"), job).then(onStart)} onClose=${onClose}>
      <label>Only keys that begin with<input value=${prefix} placeholder="The whole bucket" onInput=${(event) => setPrefix(event.target.value)} /></label>
      <label><input type="checkbox" role="switch" checked=${keepsNew} onChange=${(event) => setKeepsNew(event.target.checked)} /> Keep objects that were created since</label>
      <${Waiting} loaded=${plan}>${(found) => html`<${Plan} ...${found} />`}<//>
      <p class="soft">The restore begins with a snapshot of the present, so that you can undo it.</p>
    <//>
  `;
}

export function Clone({ bucket, point, onStart, onClose }) {
  const start = (form) => call("POST", bucketPath(bucket, "/jobs"), { kind: "clone", at: point, into: form.get("name").trim(), prefix: form.get("prefix") }).then(onStart);
  return html`
    <${FormDialog} title=${`Clone ${pointName(point)}`} action="Clone" onSubmit=${start} onClose=${onClose}>
      <label>Name of the new bucket<input name="name" required minlength="3" maxlength="63" autofocus /></label>
      <label>Only keys that begin with<input name="prefix" placeholder="The whole bucket" /></label>
      <p class="soft">The new bucket is private and writable. It shares the stored content with ${bucket}, so nothing is copied.</p>
    <//>
  `;
}

function Job({ bucket, job, onUndo, onChange }) {
  const done = inWords(job.counts, { created: job.kind === "restore" ? "brought back" : "created", replaced: "replaced", deleted: "deleted", skipped: "skipped" });
  const cancel = () => call("DELETE", bucketPath(bucket, `/jobs/${encodeURIComponent(job.id)}`)).then(onChange, failed);
  const [into] = job.target.split("/");
  const prefix = job.target.slice(into.length + 1);
  const titles = {
    restore: `Restore of ${prefix || bucket} to ${pointName(job.source.split(" at ").at(-1))}`,
    clone: html`Clone into <a href=${to(["buckets", into, ""])}>${into}</a>`,
    rename: `Rename of ${job.source} to ${job.target}`,
  };
  return html`
    <li>
      <div class="inline">
        <span><strong>${titles[job.kind]}</strong> <${Badge} kind=${STATES[job.state]}>${job.state}<//>
          <small>${sentence(done || "No changes")} Started ${ago(job.started)} by ${job.started_by}.</small></span>
        ${job.state === "running" && html`<button class="secondary" onClick=${cancel}>Cancel</button>`}
        ${job.state !== "running" && job.undo && html`<button class="secondary" onClick=${() => onUndo(job.undo, prefix)}>Undo</button>`}
      </div>
      ${job.state === "running" && html`<progress aria-label="Running" />`}
      <${Plain} counts=${job.counts} />
      ${job.error && html`<p class="problem" role="alert">${sentence(job.error)}</p>`}
      ${job.skipped.length > 0 && html`<${Problems} title=${`${plural(job.counts.skipped, "object")} could not be changed:`} items=${job.skipped} />`}
    </li>
  `;
}

// The running jobs, and the jobs that started last. A change of `round` reloads the list without waiting for the next poll.
export function Jobs({ bucket, round, onUndo }) {
  const found = useLoaded((signal) => call("GET", bucketPath(bucket, "/jobs"), undefined, { signal }), [bucket, round], PROGRESS_MS);
  const jobs = (found.data?.jobs ?? []).toSorted((a, b) => b.id - a.id).filter(({ state }, index) => state === "running" || index < ENDED_SHOWN);
  return jobs.length > 0 && html`
    <section class="card"><h2>Jobs</h2>
      ${found.error && html`<p class="problem" role="alert">This list may be out of date. ${sentence(found.error.message)}</p>`}
      <ul class="plain jobs">${jobs.map((job) => html`<${Job} key=${job.id} bucket=${bucket} job=${job} onUndo=${onUndo} onChange=${found.reload} />`)}</ul>
    </section>
  `;
}
