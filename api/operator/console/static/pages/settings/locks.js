// Object lock: the default retention of a bucket, and the retention and legal hold of an object.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { WhenLoaded, useLoaded } from "../../parts/fields.js";
import { fullTime, plural } from "../../parts/format.js";
import { notify, notifyError } from "../../parts/notices.js";

const MODES = [
  ["GOVERNANCE", "Governance", "Users with the bypass permission can still delete the version"],
  ["COMPLIANCE", "Compliance", "Nobody can delete the version or shorten the retention, not even root"],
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

// Formats a time for a datetime-local field. It rounds up to the minute, so that saving the field unchanged does not
// shorten a retention.
function localMinute(time) {
  const minutes = Math.ceil(new Date(time) / 60000) - new Date(time).getTimezoneOffset();
  return new Date(minutes * 60000).toISOString().slice(0, 16);
}

// The Object Lock section of a bucket's settings. `onChange` is called after saving, which may have turned on
// versioning.
export function BucketLock({ bucket, onChange }) {
  const path = bucketPath(bucket, "/lock");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function save(form) {
    const length = Number(form.get("length"));
    if (!found.data.enabled) await callApi("PUT", bucketPath(bucket, "/versioning"), { versioning: "enabled" });
    await callApi("PUT", path, { default: length ? { mode: form.get("mode"), [form.get("unit")]: length } : null });
    notify("The object lock settings are saved.");
    found.reload();
    onChange();
  }
  return html`
    <section class="card">
      <h2>Object lock</h2>
      <${WhenLoaded} loaded=${found}>${({ enabled, default: rule }) => html`
        <div class="inline">
          <span>${rule ? `Each new version is kept for ${period(rule)}, in ${rule.mode.toLowerCase()} mode.`
            : enabled ? "On. A version is protected if it is given a retention or a legal hold."
            : "Off. Object lock protects versions from deletion."}</span>
          <button class="secondary" onClick=${() => setEditing(true)}>${enabled ? "Change the default retention" : "Turn on object lock"}</button>
        </div>
        ${isEditing && html`
          <${FormDialog} title="Object lock" action=${enabled ? "Save" : "Turn on permanently"} danger=${!enabled} onSubmit=${save} onClose=${() => setEditing(false)}>
            ${!enabled && html`<p>Object lock and versioning of <strong>${bucket}</strong> can never be turned off again.</p>`}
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

// The lock section of an object's details panel. `about` is the metadata of the object's current version.
export function ObjectLock({ about, onChange }) {
  const { bucket, key, version_id: version, retention, legal_hold: hold, lock_hidden: isHidden } = about;
  const bucketInfo = useLoaded((signal) => callApi("GET", bucketPath(bucket), undefined, { signal }), [bucket]);
  const [isEditing, setEditing] = useState(false);
  if (!bucketInfo.data?.object_lock && !retention && !hold) return null;
  const path = (part, more) => bucketPath(bucket, `/${part}${queryString({ key, version, ...more })}`);
  async function save(form) {
    const target = path("retention", { bypass: form.get("bypass") && "true" });
    const until = form.get("until");
    await (until ? callApi("PUT", target, { mode: form.get("mode"), until: new Date(until).toISOString() }) : callApi("DELETE", target));
    onChange();
  }
  const setHold = () => callApi(hold ? "DELETE" : "PUT", path("hold")).then(onChange, notifyError);
  return html`
    <section>
      <h3>Lock</h3>
      <p>${retention ? `Retained until ${fullTime(retention.until)}, in ${retention.mode.toLowerCase()} mode.` : isHidden ? "Retention unknown: you may lack the permission to view it." : "No retention."}${" "}
        <button class="link" onClick=${() => setEditing(true)}>Change the retention</button></p>
      <p>${hold ? "Under legal hold." : isHidden ? "Legal hold unknown: you may lack the permission to view it." : "No legal hold."}${" "}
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
