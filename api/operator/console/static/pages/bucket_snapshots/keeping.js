// What a bucket preserves: the schedules of snapshots, the length of the history, and the erasure of one key.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section } from "../../parts/fields.js";
import { count, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";

const UNITS = [["day", 86400], ["hour", 3600], ["minute", 60], ["second", 1]];

const unitOf = (seconds) => UNITS.find(([, length]) => seconds % length === 0);

function exactly(seconds) {
  const [name, length] = unitOf(seconds);
  return plural(seconds / length, name);
}

function SpanFields({ label, seconds }) {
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

const every = (schedule) => `every ${exactly(schedule.every_s).replace(/^1 /, "")}`;

const secondsOf = (form) => Number(form.get("number")) * Number(form.get("unit"));

export function Keeping({ bucket, past: { schedules, history }, onChange }) {
  const [{ kind: dialog, schedule }, setDialog] = useState({});
  const close = () => setDialog({});
  const button = (kind, text) => html`<button class="secondary" onClick=${() => setDialog({ kind })}>${text}</button>`;
  const others = schedules.filter((one) => one.every_s !== schedule?.every_s);
  const sending = (method, path, bodyOf, notice) => async (form) => {
    await call(method, bucketPath(bucket, path), bodyOf?.(form));
    notify(notice);
    onChange();
  };
  async function erase(form) {
    let erased = 0;
    for (let more = true; more;) {
      const done = await call("POST", bucketPath(bucket, `/erase${query({ key: form.get("key") })}`));
      erased += done.versions;
      ({ more } = done);
    }
    if (!erased) throw new Error("The snapshots and history of this bucket do not have this key.");
    notify(`${plural(erased, "former version")} erased.`);
    onChange();
  }
  const dialogs = {
    schedule: ["Schedule", "Save", sending("PUT", "/schedules", (form) => ({ schedules: [...others, { every_s: secondsOf(form), keep: Number(form.get("keep")) }] }), "The schedule is saved."), html`
      <${SpanFields} label="Take a snapshot every" seconds=${schedule?.every_s ?? 86400} />
      <label>Snapshots to keep<input type="number" name="keep" min="1" required defaultValue=${schedule?.keep ?? 7} />
        <small>The schedule removes its older snapshots. It never removes one that somebody has taken.</small></label>
    `],
    unschedule: ["End the schedule", "End it", sending("PUT", "/schedules", () => ({ schedules: others }), "The schedule is ended."), html`<p>Its snapshots stay until you remove them.</p>`],
    history: ["History", "Save", sending("PUT", "/history", (form) => ({ window_s: secondsOf(form) }), "The history is saved."), html`
      <${SpanFields} label="Keep every change for" seconds=${history?.window_s ?? 604800} />
      <p class="soft">${history ? "A shorter history loses its older part for good." : "The history begins now."}</p>
    `],
    forget: ["Turn off the history", "Turn off for good", sending("DELETE", "/history", undefined, "The history is off."), html`<p>The former objects that no snapshot keeps will be gone.</p>`, true],
    erase: ["Erase a key", "Erase for good", erase, html`
      <label>Key<input name="key" required placeholder="customers/4711.json" />
        <small>Delete the object and its versions first. It then disappears from all snapshots and from the history. This cannot be undone.</small></label>
    `, true],
  };
  const [title, action, onSubmit, fields, danger] = dialogs[dialog] ?? [];
  return html`
    <div class="group">
      <${Section} title="Schedules">
        ${schedules.map((one) => html`
          <div class="inline" key=${one.every_s}>
            <span>A snapshot ${every(one)}, keeping ${count(one.keep)}.</span>
            <button class="quiet" aria-label=${`Change the schedule for ${every(one)}`} title="Change" onClick=${() => setDialog({ kind: "schedule", schedule: one })}><${Icon} name="edit" /></button>
            <button class="quiet" aria-label=${`End the schedule for ${every(one)}`} title="End" onClick=${() => setDialog({ kind: "unschedule", schedule: one })}><${Icon} name="trash" /></button>
          </div>
        `)}
        <div class="inline"><span>${!schedules.length && "None. A schedule takes snapshots, and removes its old ones."}</span>${button("schedule", "Add a schedule")}</div>
      <//>
      <${Section} title="History">
        <div class="inline">
          <span>${history ? `Every change is kept for ${exactly(history.window_s)}.` : "Off. With a history, you can go back to any moment of the last days."}</span>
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
