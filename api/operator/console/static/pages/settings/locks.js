// Object lock: the default retention of a bucket, and the retention and legal hold of an object.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { fullTime, plural } from "../../parts/format.js";
import { failed, notify } from "../../parts/notices.js";

const MODES = [
  ["GOVERNANCE", "Governance", "Keys with the right to bypass it can still delete"],
  ["COMPLIANCE", "Compliance", "Nobody can delete the version or shorten the time, not even root"],
];

const Modes = ({ mode = "GOVERNANCE" }) => html`
  <fieldset class="options">
    <legend class="hidden">Mode</legend>
    ${MODES.map(([value, name, text]) => html`
      <label><input type="radio" name="mode" value=${value} defaultChecked=${value === mode} /><span><strong>${name}</strong><small>${text}</small></span></label>
    `)}
  </fieldset>
`;

const period = ({ days, years }) => (years ? plural(years, "year") : plural(days, "day"));

// A time as a field shows it. It is rounded up, so that saving it unchanged does not shorten a retention.
function localMinute(time) {
  const minutes = Math.ceil(new Date(time) / 60000) - new Date(time).getTimezoneOffset();
  return new Date(minutes * 60000).toISOString().slice(0, 16);
}

// The section of a bucket's settings. `onChange`: versioning may have been turned on.
export function BucketLock({ bucket, onChange }) {
  const path = bucketPath(bucket, "/lock");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function save(form) {
    const length = Number(form.get("length"));
    if (!found.data.enabled) await call("PUT", bucketPath(bucket, "/versioning"), { versioning: "enabled" });
    await call("PUT", path, { default: length ? { mode: form.get("mode"), [form.get("unit")]: length } : null });
    notify("Object lock is saved.");
    found.reload();
    onChange();
  }
  return html`
    <section class="card">
      <h2>Object lock</h2>
      <${Waiting} loaded=${found}>${({ enabled, default: rule }) => html`
        <div class="inline">
          <span>${rule ? `Each new version is kept for ${period(rule)}, in ${rule.mode.toLowerCase()} mode.`
            : enabled ? "On. A version is protected if it is given a retention or a legal hold."
            : "Off. Object lock protects versions from deletion."}</span>
          <button class="secondary" onClick=${() => setEditing(true)}>${enabled ? "Change the default retention" : "Turn on object lock"}</button>
        </div>
        ${isEditing && html`
          <${FormDialog} title="Object lock" action=${enabled ? "Save" : "Turn on for good"} danger=${!enabled} onSubmit=${save} onClose=${() => setEditing(false)}>
            ${!enabled && html`<p>Object lock and versions of <strong>${bucket}</strong> can never be turned off again.</p>`}
            <label>Keep each new version for
              <input type="number" name="length" min="1" max="36500" defaultValue=${rule?.days ?? rule?.years} />
              <small>Leave it empty for no default. Existing versions do not change.</small>
            </label>
            <div class="choices" role="group" aria-label="Unit">
              <label><input type="radio" name="unit" value="days" defaultChecked=${!rule?.years} /> days</label>
              <label><input type="radio" name="unit" value="years" defaultChecked=${Boolean(rule?.years)} /> years</label>
            </div>
            <${Modes} mode=${rule?.mode} />
          <//>
        `}
      `}<//>
    </section>
  `;
}

// The section of an object's panel. `about` is the metadata of its current version.
export function ObjectLock({ about, onChange }) {
  const { bucket, key, version_id: version, retention, legal_hold: hold, lock_hidden: isHidden } = about;
  const owner = useLoaded((signal) => call("GET", bucketPath(bucket), undefined, { signal }), [bucket]);
  const [isEditing, setEditing] = useState(false);
  if (!owner.data?.object_lock && !retention && !hold) return null;
  const path = (part, more) => bucketPath(bucket, `/${part}${query({ key, version, ...more })}`);
  async function save(form) {
    const target = path("retention", { bypass: form.get("bypass") && "true" });
    const until = form.get("until");
    await (until ? call("PUT", target, { mode: form.get("mode"), until: new Date(until).toISOString() }) : call("DELETE", target));
    onChange();
  }
  const setHold = () => call(hold ? "DELETE" : "PUT", path("hold")).then(onChange, failed);
  return html`
    <section>
      <h3>Lock</h3>
      <p>${retention ? `Retained until ${fullTime(retention.until)}, in ${retention.mode.toLowerCase()} mode.` : isHidden ? "You may not be allowed to see a retention." : "No retention."}${" "}
        <button class="link" onClick=${() => setEditing(true)}>Change the retention</button></p>
      <p>${hold ? "Under legal hold." : isHidden ? "You may not be allowed to see a legal hold." : "No legal hold."}${" "}
        <button class="link" onClick=${setHold}>${hold ? "Lift the hold" : "Set a hold"}</button></p>
      ${isEditing && html`
        <${FormDialog} title="Retention" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
          <label>Keep this version until
            <input type="datetime-local" name="until" max="9999-12-30T23:59" defaultValue=${retention && localMinute(retention.until)} />
            <small>Leave it empty to remove the retention.</small>
          </label>
          <${Modes} mode=${retention?.mode} />
          ${retention?.mode === "GOVERNANCE" && html`<${Bypass} />`}
        <//>
      `}
    </section>
  `;
}

export const Bypass = () => html`<label><input type="checkbox" name="bypass" role="switch" /> Bypass governance retention</label>`;
