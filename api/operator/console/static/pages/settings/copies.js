// Whether a bucket stores its objects as copies or with erasure coding. The form estimates the space and time that a
// change needs.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { duration, formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";
import { SchemeFields, schemeOf } from "../../parts/scheme.js";
import { Rewriting } from "./rewriting.js";

const REFRESH_MS = 3000;

function describePlan(plan) {
  const space = `The bucket would use ${plan.exact ? "" : "about "}${formatSize(plan.planned_bytes)} on the disks, instead of ${formatSize(plan.stored_bytes)}.`;
  return plan.written_bytes ? `${space} The change takes about ${duration(plan.seconds)}.` : space;
}

function RedundancyDialog({ path, current, onChange, onClose }) {
  const [outcome, setOutcome] = useState("");
  async function estimate(event) {
    setOutcome("Estimating…");
    setOutcome(await callApi("GET", `${path}/plan${queryString(schemeOf(new FormData(event.target.form)))}`).then(describePlan, (error) => error.message));
  }
  async function save(form) {
    await callApi("PUT", path, schemeOf(form));
    notify("The change is saved.");
    onChange();
  }
  return html`
    <${FormDialog} title="Copies or erasure coding" action="Save" onSubmit=${save} onClose=${onClose}>
      <div onInput=${() => setOutcome("")}><${SchemeFields} copies=${current.copies} coded=${current.coded} hint="Enter auto to let the cluster choose." /></div>
      <div class="inline"><span role="status">${outcome || "Existing objects are converted in the background."}</span>
        <button type="button" class="secondary" onClick=${estimate}>Estimate</button></div>
    <//>
  `;
}

export function Copies({ bucket }) {
  const path = bucketPath(bucket, "/copies");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path], REFRESH_MS);
  const [isEditing, setEditing] = useState(false);
  return html`
    <${Section} title="Copies or erasure coding">
      <${WhenLoaded} loaded=${found}>${({ copies, coded, converting, disks }) => html`
        <div class="inline">
          <span>${coded ? `Objects of 1 MiB or more use erasure coding ${coded}.` : `Each object has ${plural(copies, "copy", "copies")}.`} The cluster has ${plural(disks, "disk")}.</span>
          <button class="secondary" onClick=${() => setEditing(true)}>Change the storage</button>
        </div>
        ${copies === 1 && html`<p class="problem"><${Icon} name="alert" /> With a single copy, objects are lost if their disk fails.</p>`}
        ${converting && html`<p class="muted">Objects that were stored before the last change are being converted.</p>`}
        ${isEditing && html`<${RedundancyDialog} path=${path} current=${found.data} onChange=${found.reload} onClose=${() => setEditing(false)} />`}
      `}<//>
    <//>
    ${found.data?.rewriting && html`<${Rewriting} progress=${found.data.rewriting} />`}
  `;
}
