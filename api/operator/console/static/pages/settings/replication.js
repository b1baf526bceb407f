// The replication of a bucket to other stores: the lag of each target, its rules and its verification.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi } from "../../parts/api.js";
import { Confirm, FormDialog } from "../../parts/dialog.js";
import { Badge, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { FolderField, describePrefix } from "../../parts/folder_field.js";
import { duration, formatCount, formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";

const NONE = { config: { Rules: [] }, tag: "", links: [] };
const ARN = "arn:aws:s3:::";
const KINDS = {
  missing: "missing", differs: "different", not_deleted: "not deleted at the target", newer: "newer at the target",
  unreadable: "not comparable", waiting: "still waiting", left_out: "skipped", extra: "only at the target",
};

const targetOf = (rule) => rule.Destination.Bucket.slice(ARN.length);
const statusField = (isOn) => ({ Status: isOn ? "Enabled" : "Disabled" });

function describeScope(rule) {
  const { Prefix, Tag, Tags = Tag ? [Tag] : [] } = rule.Filter?.And ?? rule.Filter ?? rule;
  return [
    Prefix ? `Objects ${describePrefix(Prefix)}` : "All objects",
    ...Tags.map(({ Key, Value = "" }) => `with the tag ${Key}=${Value}`),
    (!rule.Filter || rule.DeleteMarkerReplication?.Status === "Enabled") && "and their deletions",
  ].filter(Boolean).join(" ");
}

function describeLag(link) {
  const behind = link.waiting > 0 && `${plural(link.waiting, "version")} (${formatSize(link.waiting_bytes)}) and ${duration(link.lag_s)} behind`;
  const isInDoubt = link.error || link.left_out || link.verification?.differences || link.verification?.running;
  return [link.disabled && "all rules are disabled", link.searching && "searching for existing versions", behind].filter(Boolean).join(", ") || (isInDoubt ? "nothing pending" : "up to date");
}

// Returns `rules` plus a new rule from the form. Rules in S3's legacy (V1) schema are converted, because the two
// schemas cannot be mixed.
function withRule(rules, form) {
  const before = rules.map(({ Prefix, ...rule }, index) => (
    rule.Filter ? rule : { ...rule, Priority: index, Filter: { Prefix }, DeleteMarkerReplication: statusField(true) }
  ));
  return [...before, {
    Priority: Math.max(0, ...before.map(({ Priority = 0 }) => Priority)) + 1,
    Filter: { Prefix: form.get("prefix") },
    Status: "Enabled",
    Destination: { Bucket: ARN + form.get("target").trim() },
    ExistingObjectReplication: statusField(form.has("existing")),
    DeleteMarkerReplication: statusField(form.has("markers")),
  }];
}

function Failures({ path, link }) {
  const found = useLoaded((signal) => callApi("GET", `${path}/failures`, undefined, { signal }), [path, link.failed]);
  return html`
    <p class="problem"><${Icon} name="alert" /> ${plural(link.failed, "version has", "versions have")} failed. They will be retried.</p>
    ${found.data?.failures.filter(({ target }) => target === link.target).map(({ key, error }) => html`<p class="muted" key=${key}>${key}: ${error}</p>`)}
  `;
}

function Verification({ path, link, onVerify, onCancel }) {
  const state = link.verification;
  const counts = Object.entries(state?.found ?? {}).map(([kind, number]) => `${formatCount(number)} ${KINDS[kind]}`);
  const found = useLoaded(async (signal) => counts.length > 0 && callApi("GET", path, undefined, { signal }), [path, state?.time, counts.join()]);
  const figures = state && [`${plural(state.checked, "version")} compared`, state.repaired > 0 && `${formatCount(state.repaired)} sent again`, ...counts].filter(Boolean).join(", ");
  const when = state?.running ? `Verifying${state.cause && ` because ${state.cause}`}` : `Verified on ${new Date(state?.time).toLocaleString()}`;
  return html`
    <div class="inline">
      <span class=${state?.differences ? "problem" : "muted"}>${state ? `${when}: ${figures}.` : "The replicas have not been verified."}</span>
      ${state?.running
        ? html`<button class="secondary" onClick=${onCancel}>Stop verifying</button>`
        : html`<button class="secondary" onClick=${onVerify}>Verify replicas</button>`}
    </div>
    ${found.data?.differences?.filter(({ target, kind }) => target === link.target && kind !== "waiting").map(({ key, version_id, kind, detail }) => html`
      <p class="muted" key=${key + version_id}>${[key, KINDS[kind], detail].filter(Boolean).join(": ")}</p>
    `)}
  `;
}

export function Replication({ bucket }) {
  const path = bucketPath(bucket, "/replication");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }).catch((error) => {
    if (error.code !== "NoSuchRule") throw error;
    return NONE;
  }), [path], 5000);
  const [isAdding, setAdding] = useState(false);
  const [removing, setRemoving] = useState(null);
  const [verifying, setVerifying] = useState(null);
  const [stopping, setStopping] = useState(null);
  const verification = `${path}/verification`;
  const verify = (form) => callApi("POST", verification, { target: verifying, read: form.has("read"), repair: form.has("repair") }).finally(found.reload);
  const stop = () => callApi("DELETE", `${verification}?target=${encodeURIComponent(stopping)}`).finally(found.reload);
  async function save(change) {
    const { config, tag } = found.data;
    const Rules = change(config.Rules);
    const options = { headers: { "if-match": `"${tag}"` } }; // prevents overwriting a concurrent change
    await (Rules.length ? callApi("PUT", path, { ...config, Rules }, options) : callApi("DELETE", path, undefined, options)).finally(found.reload);
    notify("The replication rules are saved.");
  }
  return html`
    <section class="card">
      <h2>Replication</h2>
      <${WhenLoaded} loaded=${found}>${({ config, links }) => html`
        ${links.map((link) => html`
          <div key=${link.target}>
            <p><strong>To ${link.target}</strong>: ${describeLag(link)} <small class="muted">${formatCount(link.sent)} sent</small></p>
            ${link.error && html`<p class="problem"><${Icon} name="alert" /> The target cannot be used: ${link.error}</p>`}
            ${link.failed > 0 && html`<${Failures} path=${path} link=${link} />`}
            ${link.left_out > 0 && html`<p class="problem"><${Icon} name="alert" /> Skipped: ${plural(link.left_out, "version")}. Versions encrypted with SSE-C are never replicated. Versions encrypted with SSE-KMS are replicated only by rules that an administrator created. If the key got a later write at the target first, a verification with repair sends the version.</p>`}
            <${Verification} path=${verification} link=${link} onVerify=${() => setVerifying(link.target)} onCancel=${() => setStopping(link.target)} />
            ${config.Rules.filter((rule) => targetOf(rule) === link.target).map((rule) => html`
              <div class="inline" key=${rule.ID}>
                <span>${describeScope(rule)} <small class="muted">${rule.ID}</small> ${rule.Status === "Disabled" && html`<${Badge}>Disabled<//>`}</span>
                <button class="quiet" aria-label=${`Remove the replication rule ${rule.ID}`} onClick=${() => setRemoving(rule)}><${Icon} name="trash" /></button>
              </div>
            `)}
          </div>
        `)}
        <div class="inline"><span>${links.length === 0 && "Not replicated. With versioning on, you can replicate this bucket to another object store."}</span>
          <button class="secondary" onClick=${() => setAdding(true)}><${Icon} name="plus" /> Replicate to a target</button></div>
      `}<//>
      ${isAdding && html`
        <${FormDialog} title="Replicate to a target" action="Replicate" onSubmit=${(form) => save((rules) => withRule(rules, form))} onClose=${() => setAdding(false)}>
          <label>Target<input name="target" required spellcheck="false" autocapitalize="off" /><small>An administrator adds targets on the Targets page, or with <code>trilith target add</code>.</small></label>
          <${FolderField} />
          <label><input type="checkbox" name="existing" checked /> Replicate existing objects</label>
          <label><input type="checkbox" name="markers" checked /> Replicate deletions</label>
        <//>
      `}
      ${verifying && html`
        <${FormDialog} title=${`Verify the replicas at ${verifying}`} action="Verify" onSubmit=${verify} onClose=${() => setVerifying(null)}>
          <label><input type="checkbox" name="read" /> Download each replica, and compare its content</label>
          <label><input type="checkbox" name="repair" /> Resend missing or different versions</label>
        <//>
      `}
      ${stopping && html`<${Confirm} title="Stop verifying" action="Stop" onSubmit=${stop} onClose=${() => setStopping(null)}>The results so far will be discarded.<//>`}
      ${removing && html`<${Confirm} title="Remove the rule" action="Remove" onSubmit=${() => save((rules) => rules.filter(({ ID }) => ID !== removing.ID))} onClose=${() => setRemoving(null)}>
        ${describeScope(removing)} will no longer be replicated to ${targetOf(removing)}. Existing replicas are kept.<//>`}
    </section>
  `;
}
