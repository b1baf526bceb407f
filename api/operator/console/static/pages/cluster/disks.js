// The disks of all hosts, and what an administrator can do with each.

import { html } from "../../vendor/preact.js";
import { formatCount, formatSize, milliseconds, relativeTime } from "../../parts/format.js";
import { openDiskChange } from "./disk_change.js";
import { DiskState, UsageBar, describeFreeSpace, describeLocation } from "./hosts.js";

function describeScrub({ scrubbed_ms: ended, scrub_percent: percent }) {
  if (!(percent > 0 && percent < 100)) return ended ? relativeTime(ended) : "not yet";
  const progress = `scrub is ${Math.floor(percent)} % done`;
  return ended ? `${relativeTime(ended)}; the next ${progress}` : `the first ${progress}`;
}

const describeCompaction = ({ packs }) => (packs?.expired_bytes ? `, ${formatSize(packs.expired_bytes)} to compact` : "");

function Actions({ disk }) {
  const button = (kind, text, label = text) => html`<button class="secondary" aria-label=${`${label} ${disk.name}`} onClick=${() => openDiskChange(disk, kind)}>${text}</button>`;
  const isLost = !disk.up || disk.state === "failed";
  return html`
    ${disk.is_draining ? button("cancel", "Keep") : !isLost && html`${button("weight", "Weight", "Weight of")}${button("drain", "Drain")}`}
    ${(isLost || disk.is_draining || disk.leaves_with_folder) && button("remove", "Remove")}
  `;
}

const Disk = ({ disk, mayChange }) => html`
  <tr>
    <th scope="row"><span><span class="nowrap">${disk.name}</span> <small>${disk.host}</small></span><small class="break">${describeLocation(disk)}</small></th>
    <td data-name="State"><span><${DiskState} disk=${disk} />${disk.is_draining && disk.draining !== null && html`<small>${disk.draining ? `${formatCount(disk.draining)} to copy` : "all copied"}</small>`}</span></td>
    <td data-name="Space" class="space-used"><${UsageBar} disk=${disk} /><span>${describeFreeSpace(disk)}${describeCompaction(disk)}</span></td>
    <td data-name="Weight" class="number">${disk.has_metadata ? formatCount(disk.weight) : "unknown"}</td>
    <td data-name="Chunks" class="number">${disk.up && !disk.loading ? formatCount(disk.chunks) : "unknown"}</td>
    <td data-name="Latency" class="number">${disk.latency_ms ? milliseconds(disk.latency_ms) : "–"}</td>
    <td data-name="Verified">${disk.up ? describeScrub(disk) : "unknown"}</td>
    <td class="buttons">${mayChange && disk.has_metadata && html`<${Actions} disk=${disk} />`}</td>
  </tr>
`;

export function Disks({ disks, mayChange }) {
  return html`
    <section class="card disks">
      <h2>Disks</h2>
      <table class="stacked">
        <thead><tr>
          ${["Name", "State", "Space"].map((name) => html`<th scope="col">${name}</th>`)}
          ${["Weight", "Chunks", "Latency"].map((name) => html`<th scope="col" class="number">${name}</th>`)}
          <th scope="col">Verified</th><td />
        </tr></thead>
        <tbody>${disks.map((disk) => html`<${Disk} key=${disk.name} disk=${disk} mayChange=${mayChange && (disks.length > 1 || disk.is_draining)} />`)}</tbody>
      </table>
      ${mayChange && html`<p class="muted">To add a drive to <code>trilith server</code>, add its folder to that command. In other clusters, run <code>trilith disk add FOLDER</code> on its host.
        If a drive fails, the overview explains how to replace it.</p>`}
    </section>
  `;
}
