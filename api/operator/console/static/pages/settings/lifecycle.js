// The lifecycle rules of a bucket: a summary of each rule, and a form that edits a rule and previews its effect.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, defaultIfNotFound, getter, queryString } from "../../parts/api.js";
import { Badge, WhenLoaded, useCurrent } from "../../parts/fields.js";
import { FolderField, describePrefix, scopeOf, withPrefix } from "../../parts/folder_field.js";
import { FieldError } from "../../parts/form.js";
import { formatCount, formatSize, plural, relativeTime } from "../../parts/format.js";
import { Field, Select } from "../../parts/inputs.js";
import { AddRow, ItemRow } from "../../parts/rows.js";
import { ruleList } from "./rule_list.js";

const REFRESH_MS = 10000;
const NONE = { config: { Rules: [] }, revision: 0 };
const NEW_RULE = { Filter: { Prefix: "" }, Status: "Enabled" };

// The maximum number of plan pages that the preview reads. Each page covers up to 1,000 matches or 10,000 examined
// versions.
const PLAN_PAGES_MAX = 20;

const CLASSES = ["STANDARD_IA", "INTELLIGENT_TIERING", "ONEZONE_IA", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"];

function describeFilter(rule) {
  const { Prefix, Tags = [], ObjectSizeGreaterThan: above, ObjectSizeLessThan: below } = scopeOf(rule);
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

const describeRule = (rule) => `${describeFilter(rule)}: ${describeActions(rule)}`;

// Returns the transition that the form shows: the first one that has a number of days in the field `days`.
const shownMove = (moves, days) => moves?.find((move) => days in move);

// Returns the rule `before` with the content of the form. Its other conditions, dates and transitions are kept.
function ruleOf(draft, before) {
  const number = (name) => (draft.get(name) ? Number(draft.get(name)) : undefined);
  const ifAny = (action) => (Object.values(action).some((one) => one !== undefined) ? action : undefined);
  function movesOf(moves = [], days, name) {
    const shown = shownMove(moves, days);
    const typed = number(name) === undefined ? [] : [{ ...shown, [days]: number(name), StorageClass: draft.get(`${name}-class`) }];
    const all = shown ? moves.flatMap((move) => (move === shown ? typed : move)) : [...moves, ...typed];
    return all.length ? all : undefined;
  }
  const actions = {
    Expiration: number("days") ? { Days: number("days") } : ifAny({ ...before.Expiration, Days: undefined }),
    NoncurrentVersionExpiration: ifAny({ NoncurrentDays: number("noncurrent"), NewerNoncurrentVersions: number("keep") }),
    AbortIncompleteMultipartUpload: ifAny({ DaysAfterInitiation: number("uploads") }),
    Transitions: movesOf(before.Transitions, "Days", "move"),
    NoncurrentVersionTransitions: movesOf(before.NoncurrentVersionTransitions, "NoncurrentDays", "move-noncurrent"),
  };
  if (!ifAny(actions)) throw new FieldError("days", "Fill in at least one of the numbers.");
  return { ...withPrefix(before, draft.get("prefix")), ID: draft.get("id") || before.ID, ...actions };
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

const Days = (props) => html`<${Field} type="number" min="1" max="2147483647" ...${props} />`;

function MoveFields({ name, what, move, days, classes }) {
  const options = CLASSES.filter((one) => classes.includes(one) || one === move?.StorageClass);
  return options.length > 0 && html`
    <div class="pair">
      <${Days} label=${`Move ${what} after (days)`} name=${name} min="0" value=${move?.[days]} />
      <${Select} label=${`Class for ${what}`} name=${`${name}-class`} value=${move?.StorageClass} options=${options} />
    </div>
  `;
}

function RuleFields({ bucket, classes, rule }) {
  const [outcome, setOutcome] = useState("");
  async function preview({ target }) {
    setOutcome("Counting…");
    try {
      setOutcome(await previewRule(bucket, { ...ruleOf(new FormData(target.form), rule), Status: "Enabled" }));
    } catch (error) {
      setOutcome(error.message);
    }
  }
  const [move, noncurrentMove] = [shownMove(rule.Transitions, "Days"), shownMove(rule.NoncurrentVersionTransitions, "NoncurrentDays")];
  const colder = classes?.map(({ name }) => name).filter((name) => CLASSES.includes(name)) ?? CLASSES;
  return html`
    <div onInput=${() => setOutcome("")}>
      ${rule.ID && html`<p class="muted">Until now: ${describeRule(rule)}. What has no field here is kept.</p>`}
      <${FolderField} initial=${scopeOf(rule).Prefix} />
      <${Days} label="Delete objects after (days)" name="days" value=${rule.Expiration?.Days} />
      <${Days} label="Remove previous versions after (days)" name="noncurrent" value=${rule.NoncurrentVersionExpiration?.NoncurrentDays} />
      <${Days} label="Previous versions to keep" name="keep" max="100" value=${rule.NoncurrentVersionExpiration?.NewerNoncurrentVersions} />
      <${Days} label="Abort unfinished uploads after (days)" name="uploads" value=${rule.AbortIncompleteMultipartUpload?.DaysAfterInitiation} />
      <details open=${Boolean(move ?? noncurrentMove)}>
        <summary>Move to a colder storage class</summary>
        <${MoveFields} name="move" what="objects" move=${move} days="Days" classes=${colder} />
        <${MoveFields} name="move-noncurrent" what="previous versions" move=${noncurrentMove} days="NoncurrentDays" classes=${colder} />
        <p class="muted">${colder.length ? "Objects smaller than 128 KiB are not moved." : "The cluster has no colder class. An administrator can add one on the Cluster page."}</p>
      </details>
      <${Field} label="Name" name="id" value=${rule.ID} maxlength="255" placeholder="Optional" />
    </div>
    <div class="inline"><span role="status">${outcome || (rule.Status === "Enabled" ? "The rule takes effect within a minute." : "The rule stays disabled.")}</span>
      <button type="button" class="secondary" onClick=${preview}>Preview</button></div>
  `;
}

const Scan = ({ scan }) => html`
  <p class="muted">${scan.complete ? "The last scan" : "A scan is in progress. It"} began ${relativeTime(scan.began)}: ${formatCount(scan.examined)} examined,
    ${" "}${formatCount(scan.expired)} expired${scan.moved > 0 && `, ${formatCount(scan.moved)} moved`}${scan.skipped > 0 && `, ${formatCount(scan.skipped)} locked or changed meanwhile`}.</p>
`;

// `classes` lists the cluster's storage classes. It is available only to users who may read the cluster status.
export function Lifecycle({ bucket, classes, mayChange }) {
  const path = bucketPath(bucket, "/lifecycle");
  const load = (signal) => getter(path)(signal).catch(defaultIfNotFound(NONE));
  const found = useCurrent(load, [], REFRESH_MS);
  const list = ruleList({
    load,
    rulesOf: ({ config }) => config.Rules,
    save: (Rules, { config, revision }) => callApi(Rules.length ? "PUT" : "DELETE", path, Rules.length ? { ...config, Rules } : undefined, { headers: { "if-match": `${revision}` } }),
    notice: "The lifecycle rules are saved.",
  });
  const form = { blank: NEW_RULE, ruleOf, fields: (rule) => html`<${RuleFields} bucket=${bucket} classes=${classes} rule=${rule} />` };
  function row(rule) {
    const [verb, Status] = rule.Status === "Disabled" ? ["Enable", "Enabled"] : ["Disable", "Disabled"];
    const toggle = () => list.confirm(rule, (current) => ({ ...current, Status }), {
      title: `${verb} the rule`, action: verb, danger: Status === "Enabled", text: `${describeRule(rule)}. This takes effect within a minute.`,
    });
    return html`
      <${ItemRow} key=${rule.ID} name=${`the rule ${rule.ID}`} mayChange=${mayChange} actions=${html`<button class="link" onClick=${toggle}>${verb}</button>`}
        onChange=${() => list.edit(rule, { ...form, title: "Change the rule" })} onRemove=${() => list.remove(rule, `${describeRule(rule)}. This will no longer happen.`)}>
        <strong>${describeFilter(rule)}</strong>: ${describeActions(rule)} <small class="muted">${rule.ID}</small> ${rule.Status === "Disabled" && html`<${Badge}>Disabled<//>`}
      <//>
    `;
  }
  return html`
    <${WhenLoaded} loaded=${found}>${({ config, scan }) => html`
      ${config.Rules.map(row)}
      ${scan && html`<${Scan} scan=${scan} />`}
      <${AddRow} label="Add a rule" onAdd=${mayChange && (() => list.edit(null, { ...form, title: "New rule", action: "Add the rule" }))}>
        ${config.Rules.length === 0 && "No rules. A rule deletes objects, previous versions or unfinished uploads when they are old, or moves them to a colder storage class."}
      <//>
    `}<//>
  `;
}
