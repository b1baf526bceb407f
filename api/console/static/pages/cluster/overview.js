// The state of the cluster at a glance: what needs attention, live charts, disks, members of the metadata, and events.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { call } from "../../parts/api.js";
import { Chart } from "../../parts/chart.js";
import { Badge, Waiting } from "../../parts/fields.js";
import { ago, count, duration, plural, size } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { failed } from "../../parts/notices.js";
import { Classes } from "./classes.js";
import { Events } from "./events.js";

const SAMPLES_MAX = 360;
const FIELDS = ["at_s", "requests", "errors", "received_bytes", "sent_bytes", "median_ms", "p99_ms", "used_bytes", "total_bytes"];

// The samples as one array for each field. This is the only place that knows where the charts get their numbers from.
function useTraffic() {
  const [known, setKnown] = useState({ process: "", columns: Object.fromEntries(FIELDS.map((field) => [field, []])) });
  useEffect(() => {
    let timer;
    let last = { process: "", at_s: 0, columns: known.columns };
    const load = async () => {
      let wait_s = 5;
      try {
        if (!document.hidden) {
          const { process, step_s, samples } = await call("GET", `/operator/traffic?since=${last.at_s}`);
          const isOther = process !== last.process; // another process answers, which has samples of its own
          const columns = Object.fromEntries(FIELDS.map((field) => {
            const before = isOther ? [] : last.columns[field];
            return [field, [...before, ...samples.map((sample) => sample[field])].slice(-SAMPLES_MAX)];
          }));
          last = { process, columns, at_s: columns.at_s.at(-1) ?? 0 };
          wait_s = step_s;
          setKnown(last);
        }
      } catch (error) {
        if (error.status !== 0 && error.status !== 503) failed(error);
      }
      timer = setTimeout(load, wait_s * 1000);
    };
    load();
    return () => clearTimeout(timer);
  }, []);
  return known;
}

const perSecond = (value) => `${value < 10 ? +value.toFixed(1) : count(Math.round(value))}/s`;
const bytesPerSecond = (value) => `${size(value)}/s`;
const milliseconds = (value) => (value >= 1000 ? `${+(value / 1000).toFixed(1)} s` : `${+value.toFixed(value < 10 ? 1 : 0)} ms`);
const orNone = (value) => value || null; // without requests there is no response time

function Charts() {
  const { process, columns: each } = useTraffic();
  return html`
    <section aria-label="Traffic">
      <div class="charts">
        <${Chart} title="Requests" names=${["all", "failed"]} data=${[each.at_s, each.requests, each.errors]} format=${perSecond} />
        <${Chart} title="Throughput" names=${["out", "in"]} isSize data=${[each.at_s, each.sent_bytes, each.received_bytes]} format=${bytesPerSecond} />
        <${Chart} title="Response time" names=${["median", "slowest 1 %"]} data=${[each.at_s, each.median_ms.map(orNone), each.p99_ms.map(orNone)]} format=${milliseconds} />
        <${Chart} title="Space on disks" names=${["used", "all"]} isSize data=${[each.at_s, each.used_bytes, each.total_bytes]} format=${size} />
      </div>
      ${process && html`<p class="soft">Requests of the last half hour at the API process ${process}.</p>`}
    </section>
  `;
}

const STATES = {
  ok: ["good", "check", "Everything works"],
  degraded: ["warn", "alert", "Something needs attention"],
  unavailable: ["bad", "alert", "The cluster is unavailable"],
};

function Attention({ status }) {
  const [kind, icon, title] = STATES[status.state] ?? STATES.degraded;
  const { repair } = status;
  const isRepairing = repair && repair.left > 0;
  return html`
    <section class="state ${kind}">
      <h2><${Icon} name=${icon} /> ${title}</h2>
      ${status.reasons.length > 0 && html`<ul>${status.reasons.map((reason) => html`<li>${reason}</li>`)}</ul>`}
      ${isRepairing && html`
        <p>${repair.step === "moving" ? "Moving" : "Restoring"} ${plural(repair.left, "copy", "copies")}, ${size(repair.left_bytes)}${repair.seconds_left === null ? "" : `: about ${duration(repair.seconds_left)} left`}
          <progress aria-label="Repair" value=${repair.made} max=${repair.made + repair.left} /></p>
      `}
    </section>
  `;
}

function scrubbed({ scrubbed_ms: ended, scrub_percent: percent }) {
  if (!(percent > 0 && percent < 100)) return ended ? ago(ended) : "not yet";
  const progress = `check is ${Math.floor(percent)} % done`;
  return ended ? `${ago(ended)}; the next ${progress}` : `the first ${progress}`;
}

const stateKind = (disk) => (disk.state === "ok" ? "good" : disk.up ? "warn" : "bad");

function Disk({ disk }) {
  const used = disk.bytes_total - disk.bytes_free;
  const share = disk.bytes_total ? used / disk.bytes_total : 0;
  return html`
    <tr>
      <th scope="row">${disk.name}</th>
      <td data-name="State"><${Badge} kind=${stateKind(disk)}>${disk.is_draining ? "draining" : disk.state.replaceAll("_", " ")}<//>
        ${disk.bad > 0 && html` <${Badge} kind="bad">${plural(disk.bad, "corrupt copy", "corrupt copies")}<//>`}</td>
      <td data-name="Space" class="space-used">
        ${disk.bytes_total > 0 && html`<span class="bar" aria-hidden="true"><span class=${share > 0.9 ? "full" : ""} style=${{ width: `${100 * share}%` }} /></span><span>${size(disk.bytes_free)} free of ${size(disk.bytes_total)}</span>`}
      </td>
      <td data-name="Chunks" class="number">${count(disk.chunks)}</td>
      <td data-name="Response" class="number">${disk.latency_ms ? milliseconds(disk.latency_ms) : "–"}</td>
      <td data-name="Verified">${scrubbed(disk)}</td>
    </tr>
  `;
}

const Notes = ({ notes = [] }) => notes.length > 0 && html`
  <section class="card"><h2>Notes</h2><ul class="words">${notes.map((note) => html`<li>${note}</li>`)}</ul></section>
`;

const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;

const Layout = ({ status: { state, capacity, protection, copies, usable_bytes: usable, codings } }) => html`
  <section class="card">
    <h2>Layout</h2>
    ${capacity?.file_systems > 0 && html`<p>${size(capacity.bytes_free)} free of ${size(capacity.bytes_total)} on ${plural(capacity.file_systems, "file system")}.</p>`}
    ${usable !== null && html`<p>About ${size(usable)} usable for new objects with ${copies === 1 ? "1 copy" : `${copies} copies`}.</p>`}
    ${codings.map(({ k, m, usable_bytes: room }) => room !== null && html`<p>About ${size(room)} usable for new objects coded ${k}+${m}.</p>`)}
    ${protection && state !== "ok" && html`<p class="soft">Once all nodes are up and all chunks have their replicas:</p>`}
    ${protection?.summary.map((line) => html`<p>${sentence(line)}</p>`)}
  </section>
`;

const SERVICE_KINDS = { up: "good", down: "bad", unknown: "warn" };

const Services = ({ services }) => html`
  <section class="card">
    <h2>API processes and stewards</h2>
    <table class="stacked">
      <thead><tr><th scope="col">Name</th><th scope="col">State</th><th scope="col">Host</th></tr></thead>
      <tbody>${services.map((service) => html`
        <tr key=${service.name}>
          <th scope="row">${service.name}</th>
          <td data-name="State"><${Badge} kind=${SERVICE_KINDS[service.state]}>${service.state}<//></td>
          <td data-name="Host">${service.host || "–"}</td>
        </tr>
      `)}</tbody>
    </table>
  </section>
`;

const Disks = ({ disks }) => html`
  <section class="card">
    <h2>Disks</h2>
    <table class="stacked">
      <thead><tr><th scope="col">Name</th><th scope="col">State</th><th scope="col">Space</th><th scope="col" class="number">Chunks</th><th scope="col" class="number">Response</th><th scope="col">Verified</th></tr></thead>
      <tbody>${disks.map((disk) => html`<${Disk} key=${disk.name} disk=${disk} />`)}</tbody>
    </table>
  </section>
`;

const Members = ({ members }) => html`
  <section class="card">
    <h2>Metadata</h2>
    <table class="stacked">
      <thead><tr><th scope="col">Name</th><th scope="col">State</th><th scope="col" class="number">Rows</th><th scope="col" class="number">Free space</th><th scope="col">Verified</th></tr></thead>
      <tbody>${members.map((member) => html`
        <tr key=${member.name}>
          <th scope="row">${member.name}</th>
          <td data-name="State"><${Badge} kind=${member.up && !member.error && !member.refusal ? "good" : "bad"}>${member.up ? member.role : "down"}<//></td>
          <td data-name="Rows" class="number">${member.up && count(member.rows)}</td>
          <td data-name="Free space" class="number">${member.up && size(member.bytes_free)}</td>
          <td data-name="Verified">${member.walked_ms ? ago(member.walked_ms) : "not yet"}</td>
        </tr>
      `)}</tbody>
    </table>
  </section>
`;

export function Overview({ status }) {
  return html`
    <main>
      <header class="title"><h1>Overview</h1></header>
      <${Waiting} loaded=${status}>${(found) => html`
        <${Attention} status=${status.error ? { state: "unavailable", reasons: [status.error.message] } : found} />
        <${Notes} notes=${status.error ? [] : found.notes} />
        <${Charts} />
        <${Disks} disks=${found.chunkds} />
        <${Layout} status=${found} />
        <${Classes} classes=${found.classes} />
        <${Members} members=${found.members} />
        <${Services} services=${found.services} />
        <${Events} />
      `}<//>
    </main>
  `;
}
