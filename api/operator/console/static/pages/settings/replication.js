// The replication of a bucket to other stores: the lag of each target, its rules and its verification.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, defaultIfNotFound, getter, queryString } from "../../parts/api.js";
import { openConfirm, openForm } from "../../parts/dialog.js";
import { Badge, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { FolderField, describePrefix, scopeOf, withPrefix } from "../../parts/folder_field.js";
import { duration, formatCount, formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Field, Switch } from "../../parts/inputs.js";
import { AddRow, ItemRow } from "../../parts/rows.js";
import { ruleList } from "./rule_list.js";

const REFRESH_MS = 5000;
const NONE = { config: { Rules: [] }, tag: "", links: [] };
const ARN = "arn:aws:s3:::";
const KINDS = {
  missing: "missing", differs: "different", not_deleted: "not deleted at the target", newer: "newer at the target",
  unreadable: "not comparable", waiting: "still waiting", left_out: "skipped", extra: "only at the target",
};

const targetOf = (rule) => rule.Destination.Bucket.slice(ARN.length);
const statusField = (isOn) => ({ Status: isOn ? "Enabled" : "Disabled" });
const isEnabled = (part) => part?.Status === "Enabled";
const sendsDeletions = (rule) => !rule.Filter || isEnabled(rule.DeleteMarkerReplication);

const NEW_RULE = { Filter: { Prefix: "" }, Status: "Enabled", Destination: { Bucket: ARN }, ExistingObjectReplication: statusField(true), DeleteMarkerReplication: statusField(true) };

function describeScope(rule) {
  const { Prefix, Tags = [] } = scopeOf(rule);
  return [
    Prefix ? `Objects ${describePrefix(Prefix)}` : "All objects",
    ...Tags.map(({ Key, Value = "" }) => `with the tag ${Key}=${Value}`),
    sendsDeletions(rule) && "and their deletions",
  ].filter(Boolean).join(" ");
}

function describeLag(link) {
  const behind = link.waiting > 0 && `${plural(link.waiting, "version")} (${formatSize(link.waiting_bytes)}) and ${duration(link.lag_s)} behind`;
  const isInDoubt = link.error || link.left_out || link.verification?.differences || link.verification?.running;
  return [link.disabled && "all rules are disabled", link.searching && "searching for existing versions", behind].filter(Boolean).join(", ") || (isInDoubt ? "nothing pending" : "up to date");
}

// Converts a rule in S3's legacy (V1) schema, because the two schemas cannot be mixed.
const toCurrentSchema = ({ Prefix, ...rule }, index) => (rule.Filter ? rule : { ...rule, Priority: index, Filter: { Prefix }, DeleteMarkerReplication: statusField(true) });

const ruleFields = (rule) => html`
  <${Field} label="Target" name="target" required value=${targetOf(rule)} hint=${html`An administrator adds targets on the Targets page, or with <code>trilith target add</code>.`} />
  <${FolderField} initial=${scopeOf(rule).Prefix} />
  <${Switch} name="existing" checked=${isEnabled(rule.ExistingObjectReplication)}>Replicate existing objects<//>
  <${Switch} name="markers" checked=${sendsDeletions(rule)}>Replicate deletions<//>
  <${Switch} name="enabled" checked=${isEnabled(rule)}>The rule is enabled<//>
`;

// Returns the rule `before` with the content of the form. A new rule gets the highest priority among `rules`.
function ruleOf(draft, before, rules) {
  const switched = (name, part) => (draft.has(name) === isEnabled(part) ? part : statusField(draft.has(name)));
  return {
    ...(before === NEW_RULE && { Priority: Math.max(0, ...rules.map(({ Priority = 0 }) => Priority)) + 1 }),
    ...withPrefix(before, draft.get("prefix")),
    ...statusField(draft.has("enabled")),
    Destination: { ...before.Destination, Bucket: ARN + draft.get("target").trim() },
    ExistingObjectReplication: switched("existing", before.ExistingObjectReplication),
    DeleteMarkerReplication: switched("markers", before.DeleteMarkerReplication),
  };
}

function Failures({ path, link }) {
  const found = useLoaded((signal) => callApi("GET", `${path}/failures`, undefined, { signal }), [path, link.failed]);
  return html`
    <p class="problem"><${Icon} name="alert" /> ${plural(link.failed, "version has", "versions have")} failed. They will be retried.</p>
    ${found.data?.failures.filter(({ target }) => target === link.target).map(({ key, error }) => html`<p class="muted" key=${key}>${key}: ${error}</p>`)}
  `;
}

function Verification({ path, link, mayChange }) {
  const { verification: state, target: name } = link;
  const verify = () => openForm({
    title: `Verify the replicas at ${name}`,
    action: "Verify",
    fields: html`
      <${Switch} name="read">Download each replica, and compare its content<//>
      <${Switch} name="repair">Resend missing or different versions<//>
    `,
    onSubmit: (draft) => callApi("POST", path, { target: name, read: draft.has("read"), repair: draft.has("repair") }),
  });
  const stop = () => openConfirm({
    title: "Stop verifying", action: "Stop", text: "The results so far will be discarded.", onSubmit: () => callApi("DELETE", path + queryString({ target: name })),
  });
  const counts = Object.entries(state?.found ?? {}).map(([kind, number]) => `${formatCount(number)} ${KINDS[kind]}`);
  const found = useLoaded(async (signal) => counts.length > 0 && callApi("GET", path, undefined, { signal }), [path, state?.time, counts.join()]);
  const figures = state && [`${plural(state.checked, "version")} compared`, state.repaired > 0 && `${formatCount(state.repaired)} sent again`, ...counts].filter(Boolean).join(", ");
  const when = state?.running ? `Verifying${state.cause && ` because ${state.cause}`}` : `Verified on ${new Date(state?.time).toLocaleString()}`;
  return html`
    <div class="inline">
      <span class=${state?.differences ? "problem" : "muted"}>${state ? `${when}: ${figures}.` : "The replicas have not been verified."}</span>
      ${mayChange && html`<button class="secondary" onClick=${state?.running ? stop : verify}>${state?.running ? "Stop verifying" : "Verify replicas"}</button>`}
    </div>
    ${found.data?.differences?.filter(({ target, kind }) => target === link.target && kind !== "waiting").map(({ key, version_id, kind, detail }) => html`
      <p class="muted" key=${key + version_id}>${[key, KINDS[kind], detail].filter(Boolean).join(": ")}</p>
    `)}
  `;
}

export function Replication({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/replication");
  const load = (signal) => getter(path)(signal).catch(defaultIfNotFound(NONE));
  const found = useCurrent(load, [], REFRESH_MS);
  const list = ruleList({
    load,
    rulesOf: ({ config }) => config.Rules.map(toCurrentSchema),
    save: (Rules, { config, tag }) => callApi(Rules.length ? "PUT" : "DELETE", path, Rules.length ? { ...config, Rules } : undefined, { headers: { "if-match": `"${tag}"` } }),
    notice: "The replication rules are saved.",
  });
  const form = { blank: NEW_RULE, ruleOf, fields: ruleFields, fieldOf: { NoSuchTarget: "target" } };
  const row = (rule) => html`
    <${ItemRow} key=${rule.ID} name=${`the replication rule ${rule.ID}`} mayChange=${mayChange} onChange=${() => list.edit(rule, { ...form, title: "Change the rule" })}
      onRemove=${() => list.remove(rule, `${describeScope(rule)} will no longer be replicated to ${targetOf(rule)}. Existing replicas are kept.`)}>
      ${describeScope(rule)} <small class="muted">${rule.ID}</small> ${!isEnabled(rule) && html`<${Badge}>Disabled<//>`}
    <//>
  `;
  return html`
    <${WhenLoaded} loaded=${found}>${({ config, links }) => html`
      ${links.map((link) => html`
        <div key=${link.target}>
          <p><strong>To ${link.target}</strong>: ${describeLag(link)} <small class="muted">${formatCount(link.sent)} sent</small></p>
          ${link.error && html`<p class="problem"><${Icon} name="alert" /> The target cannot be used: ${link.error}</p>`}
          ${link.failed > 0 && html`<${Failures} path=${path} link=${link} />`}
          ${link.left_out > 0 && html`<p class="problem"><${Icon} name="alert" /> Skipped: ${plural(link.left_out, "version")}. Versions encrypted with SSE-C are never replicated. Versions encrypted with SSE-KMS are replicated only by rules that an administrator created. If the key got a later write at the target first, a verification with repair sends the version.</p>`}
          <${Verification} path=${`${path}/verification`} link=${link} mayChange=${mayChange} />
          ${config.Rules.filter((rule) => targetOf(rule) === link.target).map(row)}
        </div>
      `)}
      <${AddRow} label="Replicate to a target" onAdd=${mayChange && (() => list.edit(null, { ...form, title: "Replicate to a target", action: "Replicate" }))}>
        ${links.length === 0 && "Not replicated. With versioning on, you can replicate this bucket to another object store."}
      <//>
    `}<//>
  `;
}
