// The Cluster page: disks, checks, storage classes, fault tolerance, processes, workers and events.

import { html } from "../../vendor/preact.js";
import { hasPermission } from "../../parts/api.js";
import { Badge, ServerMessage, WhenLoaded } from "../../parts/fields.js";
import { duration, formatCount, formatSize, plural, relativeTime } from "../../parts/format.js";
import { Check } from "./check.js";
import { Classes } from "./classes.js";
import { Disks } from "./disks.js";
import { Events } from "./events.js";
import { HealthSummary, Repair } from "./findings.js";

const Layout = ({ status: { state, capacity, protection, copies, usable_bytes: usable, codings = [] } }) => html`
  <section class="card">
    <h2>Layout</h2>
    ${capacity?.file_systems > 0 && html`<p>${formatSize(capacity.bytes_free)} free of ${formatSize(capacity.bytes_total)} on ${plural(capacity.file_systems, "file system")}.</p>`}
    ${usable !== null && html`<p>About ${formatSize(usable)} usable for new objects with ${copies === 1 ? "1 copy" : `${copies} copies`}.</p>`}
    ${codings.map(({ k, m, usable_bytes: bytes }) => bytes !== null && html`<p>About ${formatSize(bytes)} usable for new objects with erasure coding ${k}+${m}.</p>`)}
    ${protection && state !== "ok" && html`<p class="muted">Once all nodes are up and all chunks have their replicas:</p>`}
    ${protection?.summary.map((line) => html`<p><${ServerMessage} text=${line} /></p>`) ?? html`<p class="muted">The fault tolerance of the cluster is currently unknown.</p>`}
  </section>
`;

const SERVICE_KINDS = { up: "good", down: "bad", unknown: "warn" };

const Services = ({ services }) => html`
  <section class="card">
    <h2>API processes and stewards</h2>
    <p class="muted">API processes serve the clients. Stewards do the background work, such as repair and cleanup.</p>
    <table class="stacked">
      <thead><tr>
        <th scope="col">Name</th><th scope="col">State</th><th scope="col">Host</th><th scope="col">Work partitions</th>
      </tr></thead>
      <tbody>${services.map((service) => html`
        <tr key=${service.name}>
          <th scope="row">${service.name}</th>
          <td data-name="State"><${Badge} kind=${SERVICE_KINDS[service.state]}>${service.state}<//></td>
          <td data-name="Host">${service.host || "–"}</td>
          <td data-name="Work partitions">${service.slices ?? "–"}</td>
        </tr>
      `)}</tbody>
    </table>
  </section>
`;

const WORKER_KINDS = { ok: "good", retrying: "warn", failing: "bad", stuck: "bad" };

const rate = (perSecond) => (perSecond >= 1 ? `${formatCount(Math.round(perSecond))} per second` : `one every ${duration(1 / perSecond)}`);

const Backlogs = ({ backlogs }) => html`
  <table class="stacked">
    <thead><tr><th scope="col">Work</th><th scope="col">Backlog</th><th scope="col">Rate</th><th scope="col">Time left</th></tr></thead>
    <tbody>${backlogs.map(({ work, unit, left, left_bytes: bytes, per_s: perSecond, seconds_left: seconds, oldest_s: oldest }) => html`
      <tr key=${work}>
        <th scope="row">${work}</th>
        <td data-name="Backlog">${left ? plural(left, unit) : "none"}${bytes > 0 && `, ${formatSize(bytes)}`}${oldest > 0 && `, the oldest due for ${duration(oldest)}`}</td>
        <td data-name="Rate">${left && perSecond ? rate(perSecond) : "–"}</td>
        <td data-name="Time left">${!left ? "–" : seconds === null ? "unknown" : `about ${duration(seconds)}`}</td>
      </tr>
    `)}</tbody>
  </table>
`;

const Workers = ({ workers, backlogs, repair }) => html`
  <section class="card">
    <h2>Background work</h2>
    ${repair && html`<${Repair} repair=${repair} />`}
    ${backlogs.length > 0 && html`<${Backlogs} backlogs=${backlogs} />`}
    <details>
      <summary>${plural(workers.length, "worker")}</summary>
      <table class="stacked">
        <thead><tr><th scope="col">Worker</th><th scope="col">State</th><th scope="col">Last success</th><th scope="col">Last error</th></tr></thead>
        <tbody>${workers.map((worker) => html`
          <tr>
            <th scope="row"><span>${worker.name}</span><small>${worker.process}</small></th>
            <td data-name="State"><${Badge} kind=${WORKER_KINDS[worker.state]}>${worker.state}<//></td>
            <td data-name="Last success">${worker.succeeded_s ? relativeTime(1000 * worker.succeeded_s) : "none yet"}</td>
            <td data-name="Last error" class="break">${worker.error_s ? `${relativeTime(1000 * worker.error_s)}: ${worker.error}` : "none"}</td>
          </tr>
        `)}</tbody>
      </table>
    </details>
  </section>
`;

const MIRROR_STATES = { starting: "not yet", none: "no other drive", off: "off" };

function Mirror({ mirror }) {
  if (!mirror) return "unknown";
  if (mirror.state === "failed") return html`<${Badge} kind="bad">failed<//>`;
  const behind = mirror.behind_s >= 2 ? `, ${Math.floor(mirror.behind_s)} s behind` : "";
  return MIRROR_STATES[mirror.state] ?? `${formatSize(mirror.bytes_used)} on ${mirror.disk}${behind}`;
}

const Members = ({ members }) => html`
  <section class="card">
    <h2>Metadata</h2>
    <p class="muted">These members store the names of objects, the users and the settings of buckets. More than half of them must be up.</p>
    <table class="stacked">
      <thead><tr><th scope="col">Name</th><th scope="col">State</th><th scope="col" class="number">Rows</th><th scope="col" class="number">Free space</th><th scope="col">Verified</th><th scope="col">Mirror</th></tr></thead>
      <tbody>${members.map((member) => html`
        <tr key=${member.name}>
          <th scope="row"><span>${member.name}</span><small>${member.host}</small></th>
          <td data-name="State"><${Badge} kind=${member.up && !member.error && !member.refusal ? "good" : "bad"}>${member.up ? member.role : "down"}<//></td>
          <td data-name="Rows" class="number">${member.up && formatCount(member.rows)}</td>
          <td data-name="Free space" class="number">${member.up && formatSize(member.bytes_free)}</td>
          <td data-name="Verified">${member.walked_ms ? relativeTime(member.walked_ms) : member.up ? "not yet" : "unknown"}</td>
          <td data-name="Mirror"><${Mirror} mirror=${member.mirror} /></td>
        </tr>
      `)}</tbody>
    </table>
  </section>
`;

export const Cluster = ({ session, status }) => html`
  <main>
    <header class="title"><h1>Cluster</h1></header>
    <${WhenLoaded} loaded=${status}>${(found) => html`
      ${(status.error || found.state !== "ok") && html`<${HealthSummary} loaded=${status} session=${session} />`}
      <${Disks} disks=${found.chunkds} mayChange=${hasPermission(session, "ManageDisks")} />
      ${hasPermission(session, "RunChecks") && html`<${Check} mayStart=${found.chunkds.some((disk) => disk.has_metadata)} />`}
      ${found.classes && html`<${Classes} status=${found} mayChange=${session.root} />`}
      <${Layout} status=${found} />
      <${Members} members=${found.members} />
      <${Services} services=${found.services} />
      <${Workers} workers=${found.workers} backlogs=${found.backlogs} repair=${found.state === "ok" && found.repair} />
      <${Events} />
    `}<//>
  </main>
`;
