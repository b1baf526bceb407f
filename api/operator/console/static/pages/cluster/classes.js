// The storage classes, with their disks, space and fault tolerance, and the dialogs that add, change and remove a
// class.

import { html } from "../../vendor/preact.js";
import { callApi, getter } from "../../parts/api.js";
import { openConfirm, openForm } from "../../parts/dialog.js";
import { Badge } from "../../parts/fields.js";
import { formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Checkboxes, Select, Switch } from "../../parts/inputs.js";
import { SchemeFields, schemeOf } from "../../parts/scheme.js";

const PATH = "/operator/classes";

const NAMES = ["STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE", "REDUCED_REDUNDANCY", "EXPRESS_ONEZONE"];

export const isCoded = ({ scheme }) => scheme.includes("+");

// Returns the disks that the class `name` can use, which are those of STANDARD and its own, and the ids of its own.
function findDisks({ classes, chunkds }, name) {
  const disksOf = (one) => chunkds.filter((disk) => one && !one.shares_disks && one.disks.includes(disk.name));
  const own = disksOf(classes.find((one) => one.name === name));
  const usable = chunkds.filter((disk) => own.includes(disk) || disksOf(classes[0]).includes(disk));
  return { options: usable.map((disk) => [disk.disk_id, [disk.name, disk.host].filter(Boolean).join(" on ")]), values: own.map((disk) => disk.disk_id) };
}

const DiskFields = ({ options, values }) => html`
  <${Checkboxes} legend="Dedicated disks" name="disks" options=${options} values=${values} />
  <p class="muted">If you select none, the class shares the disks of STANDARD. Data moves in the background when a disk changes its class.</p>
`;

const FIELDS = { ClassExists: "name", DiskInClass: "disks", LayoutTooSmall: "disks", NoSuchDisk: "disks" };

const openNewClass = (status, names) => openForm({
  title: "New storage class",
  action: "Add",
  fieldOf: FIELDS,
  onSubmit: (form) => callApi("POST", PATH, { name: form.get("name"), ...schemeOf(form), disks: form.getAll("disks"), archive: form.has("archive") }),
  notice: "The class was added.",
  fields: html`
    <${Select} label="Name" name="name" options=${names} hint="S3 clients accept only these names. The name does not affect how objects are stored." />
    <${SchemeFields} copies=${status.copies} least="2" />
    <${Switch} name="archive">Archive class: objects must be restored before they can be read<//>
    <${DiskFields} ...${findDisks(status)} />
    <p class="muted">Only the disks can be changed later.</p>
  `,
});

const openClassDisks = (name) => openForm({
  title: `Disks of ${name}`,
  load: async (signal) => findDisks(await getter("/operator/status")(signal), name),
  edited: ({ values }) => values,
  fieldOf: FIELDS,
  onSubmit: (form) => callApi("PUT", `${PATH}/${name}`, { disks: form.getAll("disks") }),
  notice: `The disks of ${name} were changed.`,
  fields: DiskFields,
});

const openRemoval = (name) => openConfirm({
  title: "Remove the class",
  action: "Remove",
  text: html`No object and no lifecycle rule may use <strong>${name}</strong>. Its disks return to STANDARD.`,
  onSubmit: () => callApi("DELETE", `${PATH}/${name}`),
  notice: `The class ${name} was removed.`,
});

export function Classes({ status, mayChange }) {
  const { classes } = status;
  const unused = NAMES.filter((name) => !classes.some((one) => one.name === name));
  return classes.length > 0 && html`
    <section class="card">
      <header><h2>Storage classes</h2>
        ${mayChange && unused.length > 0 && html`<button class="secondary" onClick=${() => openNewClass(status, unused)}><${Icon} name="plus" /> Add a class</button>`}</header>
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
              <button class="quiet" aria-label=${`Change the disks of ${one.name}`} title="Change its disks" onClick=${() => openClassDisks(one.name)}><${Icon} name="edit" /></button>
              <button class="quiet" aria-label=${`Remove ${one.name}`} title="Remove" onClick=${() => openRemoval(one.name)}><${Icon} name="trash" /></button>
            `}</td>
          </tr>
        `)}</tbody>
      </table>
    </section>
  `;
}
