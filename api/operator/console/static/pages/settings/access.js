// Who may use a bucket: its access level, and its policy. The access level is stored as a statement of the policy.

import { html, useRef } from "../../vendor/preact.js";
import { bucketPath, callApi, getter, storedDocument } from "../../parts/api.js";
import { openConfirm } from "../../parts/dialog.js";
import { Problem, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { Form } from "../../parts/form.js";
import { plural } from "../../parts/format.js";
import { Radios } from "../../parts/inputs.js";
import { notifyError } from "../../parts/notices.js";
import { PolicyEditor, PolicySimulator, Statements, formatPolicy, loadUserNames, parsePolicy } from "../../parts/policy_editor.js";
import { summarizePolicy } from "../../parts/policy_summary.js";
import { SettingRow } from "../../parts/rows.js";

const LEVELS = [
  ["private", "Private", "Only users with permissions for this bucket"],
  ["authenticated-read", "All users", "Anyone with an access key can read and list it"],
  ["public-read", "Public", "Anyone on the network can read and list it, without an access key"],
];

// A `catch` handler for a change that the server has made, but that leaves the bucket public.
export function warnIfStillPublic(error) {
  if (error.code !== "StillPublic") throw error;
  notifyError(error);
}

export function Access({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/access");
  const found = useCurrent(getter(path));
  const save = (draft) => callApi("PUT", path, { access: draft.get("access") }).catch(warnIfStillPublic);
  return html`
    <${WhenLoaded} loaded=${found}>${({ access, other_statements: others, still_public: exposures = [] }) => html`
      <${Form} load=${async (signal) => (await getter(path)(signal)).access} onSubmit=${save} notice="The access level is saved.">
        ${(level) => html`<${Radios} quiet legend="Access" name="access" value=${level} options=${LEVELS} disabled=${!mayChange} />`}
      <//>
      ${access !== "public-read" && exposures.map(({ by, certain }) => html`<${Problem} kind="warn" text=${`The bucket ${certain ? "is still" : "may still be"} public, because of ${by}.`} />`)}
      ${others > 0 && html`<p class="muted">The policy below has ${plural(others, "more statement")}, which may also allow or deny access.</p>`}
    `}<//>
  `;
}

const example = (bucket) => ({
  Version: "2012-10-17",
  Statement: [{ Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/public/*` }],
});

// The editor of the policy, with a simulator for the draft if the session may use it.
function PolicyFields({ bucket, policy, maySimulate }) {
  const editor = useRef();
  const users = useLoaded((signal) => (maySimulate ? loadUserNames(signal) : []), []);
  return html`
    <div ref=${editor}><${PolicyEditor} initial=${formatPolicy(policy)} bucket=${bucket} mayCheck=${maySimulate} /></div>
    ${maySimulate && html`<h3>Test this policy</h3><${PolicySimulator} users=${users.data ?? []} bucket=${bucket} getDocument=${() => editor.current.querySelector("textarea").value} />`}
  `;
}

export function BucketPolicy({ bucket, mayChange, maySimulate }) {
  const { load, save } = storedDocument(bucketPath(bucket, "/policy"));
  const form = {
    title: "Bucket policy",
    wide: true,
    fields: ({ value }) => html`<${PolicyFields} bucket=${bucket} policy=${value ?? example(bucket)} maySimulate=${maySimulate} />`,
    onSubmit: (draft, loaded) => save(parsePolicy(draft.get("policy")), loaded),
    fieldOf: "policy",
    notice: "The policy is saved.",
  };
  const remove = (loaded) => openConfirm({
    title: "Remove the policy", action: "Remove", text: "Everything that the policy allows or denies will end.", onSubmit: () => save(null, loaded), notice: "The policy is removed.",
  });
  const summary = ({ value }) => (value
    ? html`<${Statements} summaries=${summarizePolicy(formatPolicy(value))} />`
    : "None. A bucket policy grants permissions to individual users, or for parts of the bucket.");
  const document = ({ value }) => value && !mayChange && html`<pre class="code" tabindex="0">${formatPolicy(value)}</pre>`;
  return html`
    <${SettingRow} load=${load} label=${({ value }) => (value ? "Change the policy" : "Write a policy")} form=${mayChange && form} notes=${document}
      actions=${(loaded) => loaded.value && html`<button class="secondary" onClick=${() => remove(loaded)}>Remove the policy</button>`}>${summary}<//>
  `;
}
