// The snapshot schedules and history length of a bucket, and the dialog that erases a key from snapshots and history.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, getter, queryString } from "../../parts/api.js";
import { openConfirm, openForm } from "../../parts/dialog.js";
import { Section } from "../../parts/fields.js";
import { FieldError } from "../../parts/form.js";
import { formatCount, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Field, Select } from "../../parts/inputs.js";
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
      <${Field} label=${label} type="number" name="number" min="1" required value=${seconds / chosen} />
      <${Select} label="Unit" name="unit" value=${chosen} options=${UNITS.filter(([, length]) => length > 1 || chosen === 1).map(([name, length]) => [length, `${name}s`])} />
    </div>
  `;
}

const formatInterval = (schedule) => `every ${formatExactDuration(schedule.every_s).replace(/^1 /, "")}`;

const secondsOf = (form) => Number(form.get("number")) * Number(form.get("unit"));

const loadPast = (bucket) => getter(bucketPath(bucket, "/snapshots"));

const saveSchedules = (bucket, schedules) => callApi("PUT", bucketPath(bucket, "/schedules"), { schedules });

// Opens the form for the schedule with the interval `every_s`, or for a new schedule.
function openSchedule(bucket, every_s) {
  const own = ({ schedules }) => schedules.find((one) => one.every_s === every_s);
  function save(form, past) {
    const others = past.schedules.filter((one) => one !== own(past));
    const schedule = { every_s: secondsOf(form), keep: Number(form.get("keep")) };
    if (others.some((one) => one.every_s === schedule.every_s)) throw new FieldError("number", `There is already a schedule for ${formatInterval(schedule)}.`);
    return saveSchedules(bucket, [...others, schedule]);
  }
  const fields = (past) => html`
    <${DurationFields} label="Take a snapshot every" seconds=${own(past)?.every_s ?? 86400} />
    <${Field} label="Snapshots to keep" type="number" name="keep" min="1" required value=${own(past)?.keep ?? 7} hint="The schedule removes its older snapshots. It never removes manual snapshots." />
  `;
  openForm({ title: "Schedule", load: loadPast(bucket), edited: own, fields, onSubmit: save, notice: "The schedule is saved." });
}

const openScheduleRemoval = (bucket, every_s) => openConfirm({
  title: "Remove the schedule",
  action: "Remove",
  text: "The schedule's snapshots are kept until you remove them.",
  onSubmit: async () => saveSchedules(bucket, (await loadPast(bucket)()).schedules.filter((one) => one.every_s !== every_s)),
  notice: "The schedule was removed.",
});

const openHistory = (bucket) => openForm({
  title: "History",
  load: loadPast(bucket),
  edited: ({ history }) => history?.window_s,
  fieldOf: "number",
  fields: ({ history }) => html`
    <${DurationFields} label="Keep every change for" seconds=${history?.window_s ?? 604800} />
    <p class="muted">${history ? "Shortening the history permanently deletes its oldest changes." : "The history begins now."}</p>
  `,
  onSubmit: (form) => callApi("PUT", bucketPath(bucket, "/history"), { window_s: secondsOf(form) }),
  notice: "The history is saved.",
});

const openHistoryRemoval = (bucket) => openConfirm({
  title: "Turn off the history",
  action: "Turn off and delete",
  text: "Overwritten and deleted objects that are not in a snapshot will be permanently deleted.",
  onSubmit: () => callApi("DELETE", bucketPath(bucket, "/history")),
  notice: "The history is off.",
});

function openErasure(bucket) {
  async function erase(form) {
    let erased = 0;
    for (let more = true; more;) {
      const done = await callApi("POST", bucketPath(bucket, `/erase${queryString({ key: form.get("key") })}`));
      erased += done.versions;
      ({ more } = done);
    }
    if (!erased) throw new FieldError("key", "This key is not in any snapshot or in the history of this bucket.");
    notify(`${plural(erased, "previous version")} erased.`);
  }
  const hint = "Delete the object and its versions first. Erasing then removes it from all snapshots and from the history. This cannot be undone.";
  const fields = html`<${Field} label="Key" name="key" required placeholder="customers/4711.json" hint=${hint} />`;
  openForm({ title: "Erase a key", action: "Erase permanently", danger: true, fieldOf: "key", fields, onSubmit: erase });
}

export function SnapshotSettings({ bucket, past: { schedules, history } }) {
  const button = (open, text) => html`<button class="secondary" onClick=${() => open(bucket)}>${text}</button>`;
  return html`
    <div class="group">
      <${Section} title="Schedules">
        ${schedules.map((one) => html`
          <div class="inline" key=${one.every_s}>
            <span>A snapshot ${formatInterval(one)}, keeping ${formatCount(one.keep)}.</span>
            <button class="quiet" aria-label=${`Change the schedule for ${formatInterval(one)}`} title="Change" onClick=${() => openSchedule(bucket, one.every_s)}><${Icon} name="edit" /></button>
            <button class="quiet" aria-label=${`Remove the schedule for ${formatInterval(one)}`} title="Remove" onClick=${() => openScheduleRemoval(bucket, one.every_s)}><${Icon} name="trash" /></button>
          </div>
        `)}
        <div class="inline"><span>${!schedules.length && "None. A schedule takes snapshots, and removes its old ones."}</span>${button(openSchedule, "Add a schedule")}</div>
      <//>
      <${Section} title="History">
        <div class="inline">
          <span>${history ? `Every change is kept for ${formatExactDuration(history.window_s)}.` : "Off. With a history, you can go back to any point in time within a period that you choose."}</span>
          ${button(openHistory, history ? "Change the history" : "Keep a history")}${history && button(openHistoryRemoval, "Turn off")}
        </div>
      <//>
      <${Section} title="Erase">
        <div class="inline"><span>Deleting an object leaves it in the snapshots and in the history.</span>${button(openErasure, "Erase a key")}</div>
      <//>
    </div>
  `;
}
