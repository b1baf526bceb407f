// How a bucket stores its objects: as copies or coded. The form says what a change would take.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, Waiting, useLoaded } from "../../parts/fields.js";
import { duration, plural, size } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";
import { SchemeFields, schemeOf } from "../../parts/scheme.js";
import { Rewriting } from "./rewriting.js";

const COPIES_MS = 3000;

function inWords(plan) {
  const space = `The bucket would take ${plan.exact ? "" : "about "}${size(plan.planned_bytes)} on the disks, instead of ${size(plan.stored_bytes)}.`;
  return plan.written_bytes ? `${space} The change takes about ${duration(plan.seconds)}.` : space;
}

function Change({ path, present, onChange, onClose }) {
  const [outcome, setOutcome] = useState("");
  async function tryOut(event) {
    setOutcome("Counting…");
    setOutcome(await call("GET", `${path}/plan${query(schemeOf(new FormData(event.target.form)))}`).then(inWords, (error) => error.message));
  }
  async function save(form) {
    await call("PUT", path, schemeOf(form));
    notify("The change is saved.");
    onChange();
  }
  return html`
    <${FormDialog} title="Copies or erasure coding" action="Save" onSubmit=${save} onClose=${onClose}>
      <div onInput=${() => setOutcome("")}><${SchemeFields} copies=${present.copies} coded=${present.coded} hint="With auto, the cluster chooses." /></div>
      <div class="inline"><span role="status">${outcome || "Existing objects are converted in the background."}</span>
        <button type="button" class="secondary" onClick=${tryOut}>What would it take?</button></div>
    <//>
  `;
}

export function Copies({ bucket }) {
  const path = bucketPath(bucket, "/copies");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path], COPIES_MS);
  const [isEditing, setEditing] = useState(false);
  return html`
    <${Section} title="Copies or erasure coding">
      <${Waiting} loaded=${found}>${({ copies, coded, converting, disks }) => html`
        <div class="inline">
          <span>${coded ? `Objects of 1 MiB or more are coded ${coded}.` : `Each object has ${plural(copies, "copy", "copies")}.`} The cluster has ${plural(disks, "disk")}.</span>
          <button class="secondary" onClick=${() => setEditing(true)}>Change the storage</button>
        </div>
        ${copies === 1 && html`<p class="problem"><${Icon} name="alert" /> With a single copy, objects are lost with their disk.</p>`}
        ${converting && html`<p class="soft">Objects that were stored before the last change are being converted.</p>`}
        ${isEditing && html`<${Change} path=${path} present=${found.data} onChange=${found.reload} onClose=${() => setEditing(false)} />`}
      `}<//>
    <//>
    ${found.data?.rewriting && html`<${Rewriting} progress=${found.data.rewriting} />`}
  `;
}
