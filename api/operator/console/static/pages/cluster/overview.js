// An operator's first questions: does it work, how full is it, what may be lost, and how do clients connect?

import { html, useEffect } from "../../vendor/preact.js";
import { Connect } from "../../parts/connect.js";
import { Waiting } from "../../parts/fields.js";
import { count, duration, plural, size } from "../../parts/format.js";
import { to } from "../../parts/route.js";
import { Backups } from "./backups.js";
import { Charts } from "./charts.js";
import { Attention } from "./findings.js";
import { Hosts } from "./hosts.js";

const UNKNOWN = ["–", "Not known at present"];

// `protection` is about the layout. It holds only while all hosts are up and all data has its copies.
function mayBeLost({ protection, hosts = [], under_replicated: short, crowded }) {
  if (!protection) return UNKNOWN;
  const { survives_host: host, survives_drive: drive, single_copy_buckets: single } = protection;
  if (!host && !drive) return ["No disk", "One failed disk can lose data or stop the cluster"];
  const normally = host ? "host" : "disk";
  if (hosts.some(({ state }) => state !== "up") || short?.chunks || short?.at_least || crowded) return ["Less than usual", `Any one ${normally}, once all is repaired`];
  if (single) return [`Any one ${normally}`, `Except for ${plural(single, "bucket")} with one copy`];
  return [`Any one ${normally}`, !host ? "But not a whole host" : drive ? "Without losing data or stopping" : "But not the drive that hosts share"];
}

function Figures({ status }) {
  const { classes = [], copies, usable_bytes: usable } = status;
  const sum = (field) => classes.reduce((total, one) => total + one[field], 0);
  const figures = {
    Stored: classes.length ? [size(sum("content_bytes")), "Content, without its copies"] : UNKNOWN,
    Objects: classes.length ? [count(sum("objects")), "With their former versions"] : UNKNOWN,
    "Usable space": usable === null ? UNKNOWN : [size(usable), `For new objects with ${plural(copies, "copy", "copies")}`],
    "Survives losing": mayBeLost(status),
  };
  return html`
    <dl class="figures">${Object.entries(figures).map(([name, [value, note]]) => html`
      <div class="card"><dt>${name}</dt><dd><strong>${value}</strong><small>${note}</small></dd></div>
    `)}</dl>
  `;
}

const Growth = ({ growth: { bytes_per_day: rate, measured_s: measured, full_in_s: left, buckets } }) => html`
  <h2 class="heading">Growth</h2>
  <div class="card">
    <p>${rate > 0 ? `${size(rate)} a day` : "None"} in the last ${duration(measured)}.${left > 0 && ` At this rate the drives are full in about ${duration(left)}.`}</p>
    ${Object.entries(buckets).map(([name, bytes]) => html`<div class="inline"><span>${name}</span><span class="soft">${size(bytes)} of objects a day</span></div>`)}
  </div>
`;

export function Overview({ status, session }) {
  useEffect(status.reload, []); // the status may be older than an upload on the page before
  return html`
    <main>
      <header class="title"><h1>Overview</h1><a href=${to(["cluster"])}>The cluster in detail</a></header>
      <${Waiting} loaded=${status}>${(found) => html`
        <${Attention} loaded=${status} />
        ${!status.error && html`<${Figures} status=${found} /><${Hosts} status=${found} /><${Backups} status=${found} session=${session} />`}
        ${!status.error && found.growth && html`<${Growth} growth=${found.growth} />`}
        <h2 class="heading">Connect a client</h2>
        <div class="card"><${Connect} /></div>
        <${Charts} />
      `}<//>
    </main>
  `;
}
