// The storage classes, with their disks, space and fault tolerance, and the dialogs that add, change and remove a
// class.

import { html, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { Confirm, FormDialog } from "../../parts/dialog.js";
import { Badge } from "../../parts/fields.js";
import { formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";
import { SchemeFields, schemeOf } from "../../parts/scheme.js";

const NAMES = ["STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE", "REDUCED_REDUNDANCY", "EXPRESS_ONEZONE"];

export const isCoded = ({ scheme }) => scheme.includes("+");

// Checkboxes for the disks that a class can use: the disks of STANDARD, and the current disks of the class `own`.
function DiskFields({ status: { classes, chunkds }, own }) {
  const has = (one, disk) => one && !one.shares_disks && one.disks.includes(disk.name);
  return html`
    <fieldset>
      <legend>Dedicated disks</legend>
      <div class="choices">${chunkds.filter((disk) => has(classes[0], disk) || has(own, disk)).map((disk) => html`
        <label key=${disk.disk_id}><input type="checkbox" name="disks" value=${disk.disk_id} defaultChecked=${has(own, disk)} /> ${disk.name} <small>${disk.host}</small></label>
      `)}</div>
      <small>If you select none, the class shares the disks of STANDARD. Data moves in the background when a disk changes its class.</small>
    </fieldset>
  `;
}

export function Classes({ status, mayChange, onChange }) {
  const [{ kind, one: chosen }, setDialog] = useState({});
  const { classes } = status;
  const close = () => setDialog({});
  const unused = NAMES.filter((name) => !classes.some((one) => one.name === name));
  async function send(method, name, body, notice) {
    await callApi(method, `/operator/classes${name && `/${name}`}`, body);
    notify(notice);
    onChange();
  }
  const add = (form) => send("POST", "", { name: form.get("name"), ...schemeOf(form), disks: form.getAll("disks"), archive: form.has("archive") }, `The class ${form.get("name")} was added.`);
  const change = (form) => send("PUT", chosen.name, { disks: form.getAll("disks") }, `The disks of ${chosen.name} were changed.`);
  const remove = () => send("DELETE", chosen.name, undefined, `The class ${chosen.name} was removed.`);
  return classes.length > 0 && html`
    <section class="card">
      <header><h2>Storage classes</h2>
        ${mayChange && unused.length > 0 && html`<button class="secondary" onClick=${() => setDialog({ kind: "add" })}><${Icon} name="plus" /> Add a class</button>`}</header>
      <table class="stacked">
        <thead><tr>${["Class", "Disks", "Content", "Used", "Usable", "Survives losing"].map((name) => html`<th scope="col">${name}</th>`)}<td /></tr></thead>
        <tbody>${classes.map((one, index) => html`
          <tr key=${one.name}>
            <th scope="row"><span>${one.name}</span><small class="nowrap">${one.archive && "archive, "}${isCoded(one) ? `EC ${one.scheme}` : one.scheme}</small></th>
            <td data-name="Disks">${one.shares_disks ? "shared with STANDARD" : html`<span>${one.disks.map((name, at) => html`${at > 0 && ", "}<span class="nowrap">${name}</span>`)}</span>`}</td>
            <td data-name="Content"><span class="nowrap">${formatSize(one.content_bytes)}<small> in ${plural(one.objects, "version")}</small></span></td>
            <td data-name="Used" class="nowrap"><span>${formatSize(one.used_bytes)}${!one.shares_disks && html`<small>by all files</small>`}</span></td>
            <td data-name="Usable" class="nowrap">${one.usable_bytes === null ? "–" : formatSize(one.usable_bytes)}</td>
            <td data-name="Survives losing"><span>${one.tolerance?.losses ?? "unknown"} ${one.shortage && html`<${Badge} kind="bad" title=${one.shortage}>too few disks<//>`}<small>${one.tolerance?.detail}</small></span></td>
            <td class="buttons">${mayChange && index > 0 && html`
              <button class="quiet" aria-label=${`Change the disks of ${one.name}`} title="Change its disks" onClick=${() => setDialog({ kind: "change", one })}><${Icon} name="edit" /></button>
              <button class="quiet" aria-label=${`Remove ${one.name}`} title="Remove" onClick=${() => setDialog({ kind: "remove", one })}><${Icon} name="trash" /></button>
            `}</td>
          </tr>
        `)}</tbody>
      </table>
      ${kind === "add" && html`
        <${FormDialog} title="New storage class" action="Add" onSubmit=${add} onClose=${close}>
          <label>Name<select name="name">${unused.map((name) => html`<option value=${name}>${name}</option>`)}</select>
            <small>S3 clients accept only these names. The name does not affect how objects are stored.</small></label>
          <${SchemeFields} copies=${status.copies} least="2" />
          <label><input type="checkbox" name="archive" role="switch" /> Archive class: objects must be restored before they can be read</label>
          <${DiskFields} status=${status} />
          <p class="muted">Only the disks can be changed later.</p>
        <//>
      `}
      ${kind === "change" && html`<${FormDialog} title=${`Disks of ${chosen.name}`} action="Save" onSubmit=${change} onClose=${close}><${DiskFields} status=${status} own=${chosen} /><//>`}
      ${kind === "remove" && html`<${Confirm} title="Remove the class" action="Remove" onSubmit=${remove} onClose=${close}><strong>${chosen.name}</strong> must have no objects. Its disks return to STANDARD.<//>`}
    </section>
  `;
}
