// Whether a bucket stores its objects as copies or with erasure coding. The form estimates the space and time that a
// change needs.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, getter, queryString } from "../../parts/api.js";
import { Problem } from "../../parts/fields.js";
import { Plan } from "../../parts/form.js";
import { duration, formatSize, plural } from "../../parts/format.js";
import { SettingRow } from "../../parts/rows.js";
import { SchemeFields, schemeOf } from "../../parts/scheme.js";
import { Rewriting } from "./rewriting.js";

const REFRESH_MS = 3000;

function describePlan(plan) {
  const space = `The bucket would use ${plan.exact ? "" : "about "}${formatSize(plan.planned_bytes)} on the disks, instead of ${formatSize(plan.stored_bytes)}.`;
  return plan.written_bytes ? `${space} The change takes about ${duration(plan.seconds)}.` : space;
}

const notes = ({ copies, converting, rewriting }) => html`
  ${copies === 1 && html`<${Problem} kind="warn" text="With a single copy, objects are lost if their disk fails." />`}
  ${converting && html`<p class="muted">Objects that were stored before the last change are being converted.</p>`}
  ${rewriting && html`<${Rewriting} progress=${rewriting} />`}
`;

export function Copies({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/copies");
  const form = {
    title: "Copies or erasure coding",
    edited: ({ copies, coded }) => coded ?? copies,
    fields: ({ copies, coded }) => html`
      <${SchemeFields} copies=${copies} coded=${coded} hint="Enter auto to let the cluster choose." />
      <${Plan} load=${(draft, signal) => getter(`${path}/plan${queryString(schemeOf(draft))}`)(signal)}>
        ${(plan) => html`<p>${describePlan(plan)} Existing objects are converted in the background.</p>`}
      <//>
    `,
    onSubmit: (draft) => callApi("PUT", path, schemeOf(draft)),
    notice: "The change is saved.",
  };
  return html`
    <${SettingRow} load=${getter(path)} every_ms=${REFRESH_MS} label="Change the storage" form=${mayChange && form} notes=${notes}>${({ copies, coded, disks }) => html`
      ${coded ? `Objects of 1 MiB or more use erasure coding ${coded}.` : `Each object has ${plural(copies, "copy", "copies")}.`} The cluster has ${plural(disks, "disk")}.
    `}<//>
  `;
}
