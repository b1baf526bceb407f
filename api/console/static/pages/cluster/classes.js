// The storage classes: their disks, their space, and what may be lost.

import { html } from "../../vendor/preact.js";
import { Badge } from "../../parts/fields.js";
import { plural, size } from "../../parts/format.js";

function mayBeLost({ survives_disks: disks, survives_zone: zone, shares_drives: shares }) {
  return disks ? `${plural(disks, "disk")}${zone ? ", or a zone" : ""}${shares ? ", but disks share drives" : ""}` : "nothing";
}

// Shows nothing while STANDARD is the only class.
export const Classes = ({ classes = [] }) => classes.length > 1 && html`
  <section class="card">
    <h2>Storage classes</h2>
    <table class="stacked">
      <thead><tr>${["Class", "Scheme", "Disks", "Content", "Used", "Usable", "May be lost"].map((name) => html`<th scope="col">${name}</th>`)}</tr></thead>
      <tbody>${classes.map((one) => html`
        <tr key=${one.name}>
          <th scope="row">${one.name} ${one.archive && html`<${Badge} kind="warn">archive<//>`}</th>
          <td data-name="Scheme" class="unbroken">${one.scheme}</td>
          <td data-name="Disks">${one.shares_disks ? "those of STANDARD" : one.disks.join(", ")}</td>
          <td data-name="Content">${size(one.content_bytes)} in ${plural(one.objects, "version")}</td>
          <td data-name="Used" class="unbroken">${size(one.used_bytes)}</td>
          <td data-name="Usable" class="unbroken">${one.usable_bytes === null ? "–" : size(one.usable_bytes)}</td>
          <td data-name="May be lost">${mayBeLost(one)} ${one.shortage && html`<${Badge} kind="bad">too few disks<//>`}</td>
        </tr>
      `)}</tbody>
    </table>
  </section>
`;
