// The lifecycle rules of a bucket: a list in words, and a form for a new rule that shows what it would do.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";
import { Confirm, FormDialog } from "../../parts/dialog.js";
import { Badge, Waiting, useLoaded } from "../../parts/fields.js";
import { ago, count, plural, size } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { failed, notify } from "../../parts/notices.js";

const NONE = { config: { Rules: [] }, revision: 0 };

// Pages of a plan that the form reads. Each has up to 1,000 findings, or 10,000 examined versions.
const PLAN_PAGES_MAX = 20;

const CLASSES = ["STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"];

function conditions(rule) {
  const { Prefix, Tag, Tags = Tag ? [Tag] : [], ObjectSizeGreaterThan: above, ObjectSizeLessThan: below } = rule.Filter?.And ?? rule.Filter ?? rule;
  return [
    Prefix ? `Objects in ${Prefix}` : "All objects",
    ...Tags.map(({ Key, Value = "" }) => `with the tag ${Key}=${Value}`),
    above !== undefined && `above ${size(above)}`,
    below !== undefined && `below ${size(below)}`,
  ].filter(Boolean).join(" ");
}

function actions(rule) {
  const { Expiration: current = {}, NoncurrentVersionExpiration: former, AbortIncompleteMultipartUpload: uploads } = rule;
  const after = (days) => (days === undefined ? "" : ` after ${plural(days, "day")}`);
  const but = (kept) => (kept ? `, but keep ${kept}` : "");
  return [
    ...(rule.Transitions ?? []).map((move) => `move to ${move.StorageClass}${move.Date ? ` from ${move.Date.slice(0, 10)} on` : after(move.Days)}`),
    ...(rule.NoncurrentVersionTransitions ?? []).map((move) => `move former versions to ${move.StorageClass}${after(move.NoncurrentDays)}${but(move.NewerNoncurrentVersions)}`),
    current.Days && `delete${after(current.Days)}`,
    current.Date && `delete from ${current.Date.slice(0, 10)} on`,
    former && `remove former versions${after(former.NoncurrentDays)}${but(former.NewerNoncurrentVersions)}`,
    current.ExpiredObjectDeleteMarker && "remove delete markers that hide nothing",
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
    NoncurrentVersionTransitions: move("move-former", "NoncurrentDays"),
    Expiration: { Days: number("days") },
    NoncurrentVersionExpiration: { NoncurrentDays: number("former"), NewerNoncurrentVersions: number("keep") },
    AbortIncompleteMultipartUpload: { DaysAfterInitiation: number("uploads") },
  };
  if (!["days", "former", "keep", "uploads", "move", "move-former"].some(number)) throw new Error("Fill in at least one of the numbers.");
  return rule;
}

async function plan(bucket, rule) {
  const [deleted, moved] = [{ count: 0, bytes: 0 }, { count: 0, bytes: 0 }];
  let cursor;
  for (let pages = 0; pages < PLAN_PAGES_MAX && cursor !== null; pages += 1) {
    const page = await call("POST", bucketPath(bucket, `/lifecycle/plan${query({ cursor })}`), { Rules: [rule] });
    for (const each of page.due) {
      const sum = each.to ? moved : deleted;
      sum.count += 1;
      sum.bytes += each.size;
    }
    cursor = page.next_cursor;
  }
  const moves = moved.count ? ` and move ${plural(moved.count, "version")} (${size(moved.bytes)})` : "";
  const found = `${plural(deleted.count, "object, version or upload", "objects, versions or uploads")} (${size(deleted.bytes)})${moves}`;
  return cursor === null ? `Today it would delete ${found}.` : `In the first part of the bucket alone, it would delete ${found} today.`;
}

function NewRule({ bucket, classes, onAdd, onClose }) {
  const [outcome, setOutcome] = useState("");
  async function tryOut(event) {
    const form = new FormData(event.target.form);
    setOutcome("Counting…");
    try {
      setOutcome(await plan(bucket, ruleOf(form)));
    } catch (error) {
      setOutcome(error.message);
    }
  }
  const offered = CLASSES.filter((name) => !classes || classes.some((one) => one.name === name));
  const Days = (name, label, max) => html`<label>${label}<input type="number" name=${name} min="1" max=${max} onInput=${() => setOutcome("")} /></label>`;
  return html`
    <${FormDialog} title="New rule" action="Add the rule" onSubmit=${(form) => onAdd(ruleOf(form))} onClose=${onClose}>
      <label>Keys that begin with<input name="prefix" placeholder="All keys" spellcheck="false" autocapitalize="off" onInput=${() => setOutcome("")} /></label>
      ${Days("days", "Delete objects after days")}
      ${Days("former", "Remove former versions after days")}
      ${Days("keep", "Former versions to keep", 100)}
      ${Days("uploads", "Abort unfinished uploads after days")}
      <details>
        <summary>Move to a colder storage class</summary>
        ${offered.length ? html`
          <label>Storage class<select name="class" onChange=${() => setOutcome("")}>${offered.map((name) => html`<option value=${name}>${name}</option>`)}</select></label>
          ${Days("move", "Move objects after days")}
          ${Days("move-former", "Move former versions after days")}
          <p class="soft">Objects below 128 KiB are not moved.</p>
        ` : html`<p class="soft">The cluster has no colder class. An operator adds one on the page Cluster.</p>`}
      </details>
      <label>Name<input name="id" maxlength="255" placeholder="Optional" /></label>
      <div class="inline"><span role="status">${outcome || "The rule takes effect within a minute."}</span>
        <button type="button" class="secondary" onClick=${tryOut}>What would it do?</button></div>
    <//>
  `;
}

const Scan = ({ scan }) => html`
  <p class="soft">${scan.complete ? "The last scan" : "A scan is in progress. It"} began ${ago(scan.began)}: ${count(scan.examined)} examined,
    ${" "}${count(scan.expired)} expired${scan.moved > 0 && `, ${count(scan.moved)} moved`}${scan.skipped > 0 && `, ${count(scan.skipped)} locked or changed meanwhile`}.</p>
`;

// `classes`: those of the cluster, which only those who may read the status can know.
export function Lifecycle({ bucket, classes }) {
  const path = bucketPath(bucket, "/lifecycle");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }).catch((error) => {
    if (error.code !== "NoSuchRule") throw error;
    return NONE;
  }), [path], 10000);
  const [isAdding, setAdding] = useState(false);
  const [enabling, setEnabling] = useState(null);
  async function save(change) {
    const { config, revision } = found.data;
    const Rules = change(config.Rules);
    const options = { headers: { "if-match": `${revision}` } }; // so that another person's change is not lost
    await (Rules.length ? call("PUT", path, { ...config, Rules }, options) : call("DELETE", path, undefined, options)).finally(found.reload);
    notify("The lifecycle rules are saved.");
  }
  const setStatus = (ID, Status) => save((rules) => rules.map((rule) => (rule.ID === ID ? { ...rule, Status } : rule)));
  return html`
    <section class="card">
      <h2>Lifecycle</h2>
      <${Waiting} loaded=${found}>${({ config, scan }) => html`
        ${config.Rules.map((rule) => html`
          <div class="inline" key=${rule.ID}>
            <span><strong>${conditions(rule)}</strong>: ${actions(rule)} <small class="soft">${rule.ID}</small> ${rule.Status === "Disabled" && html`<${Badge}>Disabled<//>`}</span>
            <span>
              ${rule.Status === "Disabled"
                ? html`<button class="secondary" onClick=${() => setEnabling(rule)}>Enable</button>`
                : html`<button class="secondary" onClick=${() => setStatus(rule.ID, "Disabled").catch(failed)}>Disable</button>`}
              <button class="quiet" aria-label=${`Remove the rule ${rule.ID}`}
                onClick=${() => save((rules) => rules.filter(({ ID }) => ID !== rule.ID)).catch(failed)}><${Icon} name="trash" /></button>
            </span>
          </div>
        `)}
        ${scan && html`<${Scan} scan=${scan} />`}
        <div class="inline"><span>${config.Rules.length === 0 && "No rules. A rule deletes objects, former versions or unfinished uploads when they are old, or moves them to a colder storage class."}</span>
          <button class="secondary" onClick=${() => setAdding(true)}><${Icon} name="plus" /> Add a rule</button></div>
      `}<//>
      ${isAdding && html`<${NewRule} bucket=${bucket} classes=${classes} onAdd=${(rule) => save((rules) => [...rules, rule])} onClose=${() => setAdding(false)} />`}
      ${enabling && html`<${Confirm} title="Enable the rule" action="Enable" onSubmit=${() => setStatus(enabling.ID, "Enabled")} onClose=${() => setEnabling(null)}>
        ${conditions(enabling)}: ${actions(enabling)}. This takes effect within a minute.<//>`}
    </section>
  `;
}
