// The hosts with their disks.

import { html } from "../../vendor/preact.js";
import { Badge } from "../../parts/fields.js";
import { formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

const HOST_STATES = { up: ["good", "up"], degraded: ["warn", "needs attention"], down: ["bad", "down"] };

const nameOf = (host) => host.name || "This machine";

export const DiskState = ({ disk }) => html`
  <${Badge} kind=${disk.state === "ok" ? "good" : disk.up ? "warn" : "bad"}>${disk.is_draining && disk.up ? (disk.draining === 0 ? "drained" : "draining") : disk.state.replaceAll("_", " ")}<//>
  ${disk.bad > 0 && html` <${Badge} kind="bad">${plural(disk.bad, "corrupt copy", "corrupt copies")}<//>`}
`;

export function UsageBar({ disk: { bytes_total: total, bytes_free: free } }) {
  const share = total ? 1 - free / total : 0;
  return html`<span class="bar" aria-hidden="true"><span class=${share > 0.9 ? "full" : ""} style=${{ width: `${100 * share}%` }} /></span>`;
}

export const describeFreeSpace = (disk) => disk.bytes_total > 0 && `${formatSize(disk.bytes_free)} free of ${formatSize(disk.bytes_total)}`;

export const describeLocation = ({ folder, drive }) => [folder, drive].filter(Boolean).join(" on ");

function Host({ host, disks, isOnlyHost }) {
  const [kind, state] = HOST_STATES[host.state] ?? HOST_STATES.degraded;
  return html`
    <section class="card host" aria-label=${nameOf(host)}>
      <h3><${Icon} name="host" /><span>${nameOf(host)}</span><${Badge} kind=${kind}>${state}<//></h3>
      ${!isOnlyHost && host.needed && html`<p class="muted">Do not stop this host: ${host.needed}.</p>`}
      ${disks.length === 0 && html`<p class="muted">This host has no disks.</p>`}
      <ul class="plain">${disks.map((disk) => html`
        <li key=${disk.name}>
          <span>${disk.name}</span>
          <small>${disk.state !== "ok" || disk.is_draining || disk.bad > 0 ? html`<${DiskState} disk=${disk} />` : describeFreeSpace(disk)}</small>
          <${UsageBar} disk=${disk} />
          <small class="break">${describeLocation(disk)}</small>
        </li>
      `)}</ul>
    </section>
  `;
}

export const Hosts = ({ status: { hosts = [], chunkds } }) => hosts.length > 0 && html`
  <h2 class="heading">${hosts.length === 1 ? "Host" : `${hosts.length} hosts`}</h2>
  <div class="hosts">
    ${hosts.map((host) => html`<${Host} key=${host.name} host=${host} isOnlyHost=${hosts.length === 1} disks=${chunkds.filter(({ name }) => host.disks.includes(name))} />`)}
  </div>
`;
