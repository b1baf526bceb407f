// The snapshot schedules and history length of a bucket, and the dialog that erases a key from snapshots and history.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section } from "../../parts/fields.js";
import { formatCount, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";

const UNITS = [["day", 86400], ["hour", 3600], ["minute", 60], ["second", 1]];

const unitOf = (seconds) => UNITS.find(([, length]) => seconds % length === 0);

function formatExactDuration(seconds) {
  const [name, length] = unitOf(seconds);
  return plural(seconds / length, name);
}

function DurationFields({ label, seconds }) {
  const [, chosen] = unitOf(seconds);
  return html`
    <div class="pair">
      <label>${label}<input type="number" name="number" min="1" required defaultValue=${seconds / chosen} /></label>
      <label>Unit<select name="unit">
        ${UNITS.filter(([, length]) => length > 1 || chosen === 1).map(([name, length]) => html`<option value=${length} defaultSelected=${length === chosen}>${name}s</option>`)}
      </select></label>
    </div>
  `;
}

const formatInterval = (schedule) => `every ${formatExactDuration(schedule.every_s).replace(/^1 /, "")}`;

const secondsOf = (form) => Number(form.get("number")) * Number(form.get("unit"));

export function SnapshotSettings({ bucket, past: { schedules, history }, onChange }) {
  const [{ kind: dialog, schedule }, setDialog] = useState({});
  const close = () => setDialog({});
  const button = (kind, text) => html`<button class="secondary" onClick=${() => setDialog({ kind })}>${text}</button>`;
  const others = schedules.filter((one) => one.every_s !== schedule?.every_s);
  const submitHandler = (method, path, bodyOf, notice) => async (form) => {
    await callApi(method, bucketPath(bucket, path), bodyOf?.(form));
    notify(notice);
    onChange();
  };
  async function erase(form) {
    let erased = 0;
    for (let more = true; more;) {
      const done = await callApi("POST", bucketPath(bucket, `/erase${queryString({ key: form.get("key") })}`));
      erased += done.versions;
      ({ more } = done);
    }
    if (!erased) throw new Error("This key is not in any snapshot or in the history of this bucket.");
    notify(`${plural(erased, "previous version")} erased.`);
    onChange();
  }
  const dialogs = {
    schedule: ["Schedule", "Save", submitHandler("PUT", "/schedules", (form) => ({ schedules: [...others, { every_s: secondsOf(form), keep: Number(form.get("keep")) }] }), "The schedule is saved."), html`
      <${DurationFields} label="Take a snapshot every" seconds=${schedule?.every_s ?? 86400} />
      <label>Snapshots to keep<input type="number" name="keep" min="1" required defaultValue=${schedule?.keep ?? 7} />
        <small>The schedule removes its older snapshots. It never removes manual snapshots.</small></label>
    `],
    unschedule: ["Remove the schedule", "Remove", submitHandler("PUT", "/schedules", () => ({ schedules: others }), "The schedule was removed."), html`<p>The schedule's snapshots are kept until you remove them.</p>`],
    history: ["History", "Save", submitHandler("PUT", "/history", (form) => ({ window_s: secondsOf(form) }), "The history is saved."), html`
      <${DurationFields} label="Keep every change for" seconds=${history?.window_s ?? 604800} />
      <p class="muted">${history ? "Shortening the history permanently deletes its oldest changes." : "The history begins now."}</p>
    `],
    forget: ["Turn off the history", "Turn off and delete", submitHandler("DELETE", "/history", undefined, "The history is off."), html`<p>Overwritten and deleted objects that are not in a snapshot will be permanently deleted.</p>`, true],
    erase: ["Erase a key", "Erase permanently", erase, html`
      <label>Key<input name="key" required placeholder="customers/4711.json" />
        <small>Delete the object and its versions first. Erasing then removes it from all snapshots and from the history. This cannot be undone.</small></label>
    `, true],
  };
  const [title, action, onSubmit, fields, danger] = dialogs[dialog] ?? [];
  return html`
    <div class="group">
      <${Section} title="Schedules">
        ${schedules.map((one) => html`
          <div class="inline" key=${one.every_s}>
            <span>A snapshot ${formatInterval(one)}, keeping ${formatCount(one.keep)}.</span>
            <button class="quiet" aria-label=${`Change the schedule for ${formatInterval(one)}`} title="Change" onClick=${() => setDialog({ kind: "schedule", schedule: one })}><${Icon} name="edit" /></button>
            <button class="quiet" aria-label=${`Remove the schedule for ${formatInterval(one)}`} title="Remove" onClick=${() => setDialog({ kind: "unschedule", schedule: one })}><${Icon} name="trash" /></button>
          </div>
        `)}
        <div class="inline"><span>${!schedules.length && "None. A schedule takes snapshots, and removes its old ones."}</span>${button("schedule", "Add a schedule")}</div>
      <//>
      <${Section} title="History">
        <div class="inline">
          <span>${history ? `Every change is kept for ${formatExactDuration(history.window_s)}.` : "Off. With a history, you can go back to any point in time within a period that you choose."}</span>
          ${button("history", history ? "Change the history" : "Keep a history")}${history && button("forget", "Turn off")}
        </div>
      <//>
      <${Section} title="Erase">
        <div class="inline"><span>Deleting an object leaves it in the snapshots and in the history.</span>${button("erase", "Erase a key")}</div>
      <//>
    </div>
    ${title && html`<${FormDialog} title=${title} action=${action} danger=${danger} onSubmit=${onSubmit} onClose=${close}>${fields}<//>`}
  `;
}
