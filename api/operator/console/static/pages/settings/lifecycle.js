// The lifecycle rules of a bucket: a summary of each rule, and a form that adds a rule and previews its effect.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { Confirm, FormDialog } from "../../parts/dialog.js";
import { Badge, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { FolderField, describePrefix } from "../../parts/folder_field.js";
import { formatCount, formatSize, plural, relativeTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify, notifyError } from "../../parts/notices.js";

const NONE = { config: { Rules: [] }, revision: 0 };

// The maximum number of plan pages that the preview reads. Each page covers up to 1,000 matches or 10,000 examined
// versions.
const PLAN_PAGES_MAX = 20;

const CLASSES = ["STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"];

function describeFilter(rule) {
  const { Prefix, Tag, Tags = Tag ? [Tag] : [], ObjectSizeGreaterThan: above, ObjectSizeLessThan: below } = rule.Filter?.And ?? rule.Filter ?? rule;
  return [
    Prefix ? `Objects ${describePrefix(Prefix)}` : "All objects",
    ...Tags.map(({ Key, Value = "" }) => `with the tag ${Key}=${Value}`),
    above !== undefined && `above ${formatSize(above)}`,
    below !== undefined && `below ${formatSize(below)}`,
  ].filter(Boolean).join(" ");
}

function describeActions(rule) {
  const { Expiration: current = {}, NoncurrentVersionExpiration: noncurrent, AbortIncompleteMultipartUpload: uploads } = rule;
  const after = (days) => (days === undefined ? "" : ` after ${plural(days, "day")}`);
  const keepClause = (kept) => (kept ? `, but keep ${kept}` : "");
  return [
    ...(rule.Transitions ?? []).map((move) => `move to ${move.StorageClass}${move.Date ? ` from ${move.Date.slice(0, 10)} on` : after(move.Days)}`),
    ...(rule.NoncurrentVersionTransitions ?? []).map((move) => `move previous versions to ${move.StorageClass}${after(move.NoncurrentDays)}${keepClause(move.NewerNoncurrentVersions)}`),
    current.Days && `delete${after(current.Days)}`,
    current.Date && `delete from ${current.Date.slice(0, 10)} on`,
    noncurrent && `remove previous versions${after(noncurrent.NoncurrentDays)}${keepClause(noncurrent.NewerNoncurrentVersions)}`,
    current.ExpiredObjectDeleteMarker && "remove expired delete markers",
    uploads && `abort unfinished uploads${after(uploads.DaysAfterInitiation)}`,
  ].filter(Boolean).join("; ");
}

function ruleOf(form) {
  const number = (name) => Number(form.get(name)) || undefined;
  const move = (name, field) => (number(name) ? [{ [field]: number(name), StorageClass: form.get("class") }] : []);
  const rule = {
    ID: form.get("id") || undefined,
    Filter: { Prefix: form.get("prefix") },
    Status: "Enabled",
    Transitions: move("move", "Days"),
    NoncurrentVersionTransitions: move("move-noncurrent", "NoncurrentDays"),
    Expiration: { Days: number("days") },
    NoncurrentVersionExpiration: { NoncurrentDays: number("noncurrent"), NewerNoncurrentVersions: number("keep") },
    AbortIncompleteMultipartUpload: { DaysAfterInitiation: number("uploads") },
  };
  if (!["days", "noncurrent", "keep", "uploads", "move", "move-noncurrent"].some(number)) throw new Error("Fill in at least one of the numbers.");
  return rule;
}

async function previewRule(bucket, rule) {
  const [deleted, moved] = [{ count: 0, bytes: 0 }, { count: 0, bytes: 0 }];
  let cursor;
  for (let pages = 0; pages < PLAN_PAGES_MAX && cursor !== null; pages += 1) {
    const page = await callApi("POST", bucketPath(bucket, `/lifecycle/plan${queryString({ cursor })}`), { Rules: [rule] });
    for (const each of page.due) {
      const sum = each.to ? moved : deleted;
      sum.count += 1;
      sum.bytes += each.size;
    }
    cursor = page.next_cursor;
  }
  const moves = moved.count ? ` and move ${plural(moved.count, "version")} (${formatSize(moved.bytes)})` : "";
  const found = `${plural(deleted.count, "object, version or upload", "objects, versions or uploads")} (${formatSize(deleted.bytes)})${moves}`;
  return cursor === null ? `Today the rule would delete ${found}.` : `Only part of the bucket was examined. In that part, the rule would delete ${found} today.`;
}

function NewRule({ bucket, classes, onAdd, onClose }) {
  const [outcome, setOutcome] = useState("");
  async function preview(event) {
    const form = new FormData(event.target.form);
    setOutcome("Counting…");
    try {
      setOutcome(await previewRule(bucket, ruleOf(form)));
    } catch (error) {
      setOutcome(error.message);
    }
  }
  const offered = CLASSES.filter((name) => !classes || classes.some((one) => one.name === name));
  const Days = (name, label, max) => html`<label>${label}<input type="number" name=${name} min="1" max=${max} onInput=${() => setOutcome("")} /></label>`;
  return html`
    <${FormDialog} title="New rule" action="Add the rule" onSubmit=${(form) => onAdd(ruleOf(form))} onClose=${onClose}>
      <${FolderField} onChange=${() => setOutcome("")} />
      ${Days("days", "Delete objects after (days)")}
      ${Days("noncurrent", "Remove previous versions after (days)")}
      ${Days("keep", "Previous versions to keep", 100)}
      ${Days("uploads", "Abort unfinished uploads after (days)")}
      <details>
        <summary>Move to a colder storage class</summary>
        ${offered.length ? html`
          <label>Storage class<select name="class" onChange=${() => setOutcome("")}>${offered.map((name) => html`<option value=${name}>${name}</option>`)}</select></label>
          ${Days("move", "Move objects after (days)")}
          ${Days("move-noncurrent", "Move previous versions after (days)")}
          <p class="muted">Objects smaller than 128 KiB are not moved.</p>
        ` : html`<p class="muted">The cluster has no colder class. An administrator can add one on the Cluster page.</p>`}
      </details>
      <label>Name<input name="id" maxlength="255" placeholder="Optional" /></label>
      <div class="inline"><span role="status">${outcome || "The rule takes effect within a minute."}</span>
        <button type="button" class="secondary" onClick=${preview}>Preview</button></div>
    <//>
  `;
}

const Scan = ({ scan }) => html`
  <p class="muted">${scan.complete ? "The last scan" : "A scan is in progress. It"} began ${relativeTime(scan.began)}: ${formatCount(scan.examined)} examined,
    ${" "}${formatCount(scan.expired)} expired${scan.moved > 0 && `, ${formatCount(scan.moved)} moved`}${scan.skipped > 0 && `, ${formatCount(scan.skipped)} locked or changed meanwhile`}.</p>
`;

// `classes` lists the cluster's storage classes. It is available only to users who may read the cluster status.
export function Lifecycle({ bucket, classes }) {
  const path = bucketPath(bucket, "/lifecycle");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }).catch((error) => {
    if (error.code !== "NoSuchRule") throw error;
    return NONE;
  }), [path], 10000);
  const [isAdding, setAdding] = useState(false);
  const [enabling, setEnabling] = useState(null);
  async function save(change) {
    const { config, revision } = found.data;
    const Rules = change(config.Rules);
    const options = { headers: { "if-match": `${revision}` } }; // prevents overwriting a concurrent change
    await (Rules.length ? callApi("PUT", path, { ...config, Rules }, options) : callApi("DELETE", path, undefined, options)).finally(found.reload);
    notify("The lifecycle rules are saved.");
  }
  const setStatus = (ID, Status) => save((rules) => rules.map((rule) => (rule.ID === ID ? { ...rule, Status } : rule)));
  return html`
    <section class="card">
      <h2>Lifecycle</h2>
      <${WhenLoaded} loaded=${found}>${({ config, scan }) => html`
        ${config.Rules.map((rule) => html`
          <div class="inline" key=${rule.ID}>
            <span><strong>${describeFilter(rule)}</strong>: ${describeActions(rule)} <small class="muted">${rule.ID}</small> ${rule.Status === "Disabled" && html`<${Badge}>Disabled<//>`}</span>
            <span>
              ${rule.Status === "Disabled"
                ? html`<button class="secondary" onClick=${() => setEnabling(rule)}>Enable</button>`
                : html`<button class="secondary" onClick=${() => setStatus(rule.ID, "Disabled").catch(notifyError)}>Disable</button>`}
              <button class="quiet" aria-label=${`Remove the rule ${rule.ID}`}
                onClick=${() => save((rules) => rules.filter(({ ID }) => ID !== rule.ID)).catch(notifyError)}><${Icon} name="trash" /></button>
            </span>
          </div>
        `)}
        ${scan && html`<${Scan} scan=${scan} />`}
        <div class="inline"><span>${config.Rules.length === 0 && "No rules. A rule deletes objects, previous versions or unfinished uploads when they are old, or moves them to a colder storage class."}</span>
          <button class="secondary" onClick=${() => setAdding(true)}><${Icon} name="plus" /> Add a rule</button></div>
      `}<//>
      ${isAdding && html`<${NewRule} bucket=${bucket} classes=${classes} onAdd=${(rule) => save((rules) => [...rules, rule])} onClose=${() => setAdding(false)} />`}
      ${enabling && html`<${Confirm} title="Enable the rule" action="Enable" onSubmit=${() => setStatus(enabling.ID, "Enabled")} onClose=${() => setEnabling(null)}>
        ${describeFilter(enabling)}: ${describeActions(enabling)}. This takes effect within a minute.<//>`}
    </section>
  `;
}
