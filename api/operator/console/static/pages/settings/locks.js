// Object lock: the default retention of a bucket, and the retention and legal hold of an object.

import { html } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { bucketPath, callApi, getter, objectPath, queryString } from "../../parts/api.js";
import { openForm } from "../../parts/dialog.js";
import { useLoaded } from "../../parts/fields.js";
import { fullTime, plural } from "../../parts/format.js";
import { Field, Radios, Select } from "../../parts/inputs.js";
import { SettingRow } from "../../parts/rows.js";

const MODES = [
  ["GOVERNANCE", "Governance", "Users with the bypass permission can still delete the version"],
  ["COMPLIANCE", "Compliance", "Nobody can delete the version or shorten the retention, not even root"],
];

const Modes = ({ mode = "GOVERNANCE" }) => html`<${Radios} quiet legend="Mode" name="mode" value=${mode} options=${MODES} />`;

const period = ({ days, years }) => (years ? plural(years, "year") : plural(days, "day"));

// Formats a time for a datetime-local field.
const localMinute = (time) => new Date(new Date(time) - new Date(time).getTimezoneOffset() * 60000).toISOString().slice(0, 16);

function describeLock({ enabled, default: rule }) {
  if (rule) return `Each new version is kept for ${period(rule)}, in ${rule.mode.toLowerCase()} mode.`;
  return enabled ? "On. A version is protected if it is given a retention or a legal hold." : "Off. Object lock protects versions from deletion.";
}

// The Object Lock section of a bucket's settings.
export function BucketLock({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/lock");
  async function save(draft) {
    const length = Number(draft.get("length"));
    const put = () => callApi("PUT", path, { default: length ? { mode: draft.get("mode"), [draft.get("unit")]: length } : null });
    // Versioning cannot be turned off again, so it is turned on only when the server has no other objection.
    await put().catch(async (error) => {
      if (error.code !== "InvalidBucketState") throw error;
      await callApi("PUT", bucketPath(bucket, "/versioning"), { versioning: "enabled" });
      await put();
    });
  }
  const form = ({ enabled }) => ({
    title: "Object lock",
    action: enabled ? "Save" : "Turn on permanently",
    danger: !enabled,
    fields: ({ default: rule }) => html`
      ${!enabled && html`<p>Object lock and versioning of <strong>${bucket}</strong> can never be turned off again.</p>`}
      <div class="pair">
        <${Field} label="Keep each new version for" type="number" name="length" min="1" max="36500" value=${rule?.days ?? rule?.years} hint="Leave it empty for no default. Existing versions do not change." />
        <${Select} label="Unit" name="unit" value=${rule?.years ? "years" : "days"} options=${["days", "years"]} />
      </div>
      <${Modes} mode=${rule?.mode} />
    `,
    onSubmit: save,
    fieldOf: { InvalidRetentionPeriod: "length" },
    notice: "The object lock settings are saved.",
  });
  const label = ({ enabled }) => (enabled ? "Change the default retention" : "Turn on object lock");
  return html`<${SettingRow} load=${getter(path)} label=${label} form=${mayChange && form}>${describeLock}<//>`;
}

// The lock section of an object's details panel. `about` is the metadata of the object's current version.
export function ObjectLock({ about, onChange }) {
  const { bucket, key, version_id: version, retention, legal_hold: hold, lock_hidden: isHidden } = about;
  const bucketInfo = useLoaded(getter(bucketPath(bucket)), [bucket]);
  if (!bucketInfo.data?.object_lock && !retention && !hold) return null;
  const path = (part, more) => bucketPath(bucket, `/${part}${queryString({ key, version, ...more })}`);
  const changeRetention = () => openForm({
    title: "Retention",
    load: async (signal) => (await getter(`${objectPath(bucket, key)}?metadata${version ? `&version=${encodeURIComponent(version)}` : ""}`)(signal)).retention,
    fields: (current) => html`
      <${Field} label="Keep this version until" type="datetime-local" name="until" max="9999-12-30T23:59" value=${current && localMinute(current.until)} hint="Leave it empty to remove the retention." />
      <${Modes} mode=${current?.mode} />
      ${current?.mode === "GOVERNANCE" && html`<${Bypass} />`}
    `,
    onSubmit(draft, current) {
      const [target, typed] = [path("retention", { bypass: draft.get("bypass") && "true" }), draft.get("until")];
      if (!typed) return callApi("DELETE", target);
      const isSameMinute = current && typed === localMinute(current.until); // the field does not show the seconds
      return callApi("PUT", target, { mode: draft.get("mode"), until: isSameMinute ? current.until : new Date(typed).toISOString() });
    },
    fieldOf: { InvalidArgument: "until" },
    onDone: onChange,
  });
  return html`
    <section>
      <h3>Lock</h3>
      <p>${retention ? `Retained until ${fullTime(retention.until)}, in ${retention.mode.toLowerCase()} mode.` : isHidden ? "Retention unknown: you may lack the permission to view it." : "No retention."}${" "}
        <button class="link" onClick=${changeRetention}>Change the retention</button></p>
      <p>${hold ? "Under legal hold." : isHidden ? "Legal hold unknown: you may lack the permission to view it." : "No legal hold."}${" "}
        <${ActionButton} class="link" onRun=${() => callApi(hold ? "DELETE" : "PUT", path("hold")).then(onChange)}>${hold ? "Lift the hold" : "Set a hold"}<//></p>
    </section>
  `;
}

export const Bypass = () => html`<label><input type="checkbox" name="bypass" role="switch" /> Bypass governance retention</label>`;
