// The hosts with their disks, and the state of the cluster in terms of them.

import { html } from "../../vendor/preact.js";
import { Badge, CopyButton } from "../../parts/fields.js";
import { duration, plural, sentence, size } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

const STATES = {
  ok: ["good", "check", "Everything works"],
  degraded: ["warn", "alert", "Something needs attention"],
  unavailable: ["bad", "alert", "The cluster is unavailable"],
};
const HOST_STATES = { up: ["good", "up"], degraded: ["warn", "needs attention"], down: ["bad", "down"] };

const nameOf = (host) => host.name || "This machine";

function Trouble({ host: { name, state, remedy } }) {
  const host = name ? `The host ${name}` : "This machine";
  if (state !== "down") return html`<p><strong>${host} works only in part.</strong> A disk or a process on it has a problem.</p>`;
  return html`
    <p><strong>${host} is down.</strong> Start it again, and it catches up by itself.${remedy && " If it is lost for good, run this on another host:"}</p>
    ${remedy && html`<div class="snippet"><pre class="code">${remedy}</pre><${CopyButton} quiet text=${remedy} /></div>`}
  `;
}

const Reasons = ({ reasons }) => reasons.length > 0 && html`<ul>${reasons.map((reason) => html`<li>${sentence(reason)}</li>`)}</ul>`;

// Reasons about a host that is down, or about the processes of a host, are folded away: `Trouble` has said what counts.
export function Attention({ loaded: { data, error } }) {
  const { state, reasons, repair, hosts = [] } = error ? { state: "unavailable", reasons: [error.message] } : data;
  const [kind, icon, title] = STATES[state] ?? STATES.degraded;
  const troubled = hosts.filter((host) => host.state !== "up");
  const starts = troubled.flatMap((host) => [`the host ${host.name} is down`, ...host.members, ...host.services]);
  const isDetail = (reason) => starts.some((start) => reason.startsWith(`${start} `) || reason.startsWith(`${start}:`));
  const details = reasons.filter(isDetail);
  return html`
    <section class="state ${kind}">
      <h2><${Icon} name=${icon} /> ${title}</h2>
      ${troubled.map((host) => html`<${Trouble} key=${host.name} host=${host} />`)}
      <${Reasons} reasons=${reasons.filter((reason) => !isDetail(reason))} />
      ${repair?.left > 0 && html`
        <p>${repair.step === "moving" ? "Moving" : "Restoring"} ${plural(repair.left, "copy", "copies")}, ${size(repair.left_bytes)}${repair.seconds_left === null ? "" : `: about ${duration(repair.seconds_left)} left`}
          <progress aria-label="Repair" value=${repair.made} max=${repair.made + repair.left} /></p>
      `}
      ${details.length > 0 && html`<details><summary>Details</summary><${Reasons} reasons=${details} /></details>`}
    </section>
  `;
}

export const DiskState = ({ disk }) => html`
  <${Badge} kind=${disk.state === "ok" ? "good" : disk.up ? "warn" : "bad"}>${disk.is_draining && disk.up ? "draining" : disk.state.replaceAll("_", " ")}<//>
  ${disk.bad > 0 && html` <${Badge} kind="bad">${plural(disk.bad, "corrupt copy", "corrupt copies")}<//>`}
`;

export function Space({ disk: { bytes_total: total, bytes_free: free } }) {
  const share = total ? 1 - free / total : 0;
  return html`<span class="bar" aria-hidden="true"><span class=${share > 0.9 ? "full" : ""} style=${{ width: `${100 * share}%` }} /></span>`;
}

export const freeOf = (disk) => disk.bytes_total > 0 && `${size(disk.bytes_free)} free of ${size(disk.bytes_total)}`;

function Host({ host, disks }) {
  const [kind, state] = HOST_STATES[host.state] ?? HOST_STATES.degraded;
  return html`
    <section class="card host" aria-label=${nameOf(host)}>
      <h3><${Icon} name="host" /><span>${nameOf(host)}</span><${Badge} kind=${kind}>${state}<//></h3>
      ${disks.length === 0 && html`<p class="soft">It has no disks.</p>`}
      <ul class="plain">${disks.map((disk) => html`
        <li key=${disk.name}>
          <span>Disk ${disk.name.replace(/^chunk-/, "")}</span>
          <small title=${disk.name}>${disk.state !== "ok" || disk.is_draining || disk.bad > 0 ? html`<${DiskState} disk=${disk} />` : freeOf(disk)}</small>
          <${Space} disk=${disk} />
        </li>
      `)}</ul>
    </section>
  `;
}

export const Hosts = ({ status: { hosts = [], chunkds } }) => hosts.length > 0 && html`
  <h2 class="heading">${hosts.length === 1 ? "Host" : `${hosts.length} hosts`}</h2>
  <div class="hosts">
    ${hosts.map((host) => html`<${Host} key=${host.name} host=${host} disks=${chunkds.filter(({ name }) => host.disks.includes(name))} />`)}
  </div>
`;
