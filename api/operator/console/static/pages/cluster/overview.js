// The Overview page: the cluster's health, usage and fault tolerance, and how clients connect.

import { html, useEffect } from "../../vendor/preact.js";
import { Connect } from "../../parts/connect.js";
import { WhenLoaded } from "../../parts/fields.js";
import { duration, formatCount, formatSize, plural } from "../../parts/format.js";
import { routeUrl } from "../../parts/route.js";
import { Backups } from "./backups.js";
import { Standbys } from "./standbys.js";
import { Charts } from "./charts.js";
import { HealthSummary } from "./findings.js";
import { Hosts } from "./hosts.js";

const UNKNOWN = ["–", "Currently unknown"];

// Returns [value, explanation] for the failures that the cluster survives. `protection` describes the layout, and
// applies only while all hosts are up and no chunk is under-replicated.
function describeFaultTolerance({ protection, hosts = [], under_replicated: underReplicated, crowded }) {
  if (!protection) return UNKNOWN;
  const { survives_host: host, survives_drive: drive, single_copy_buckets: single } = protection;
  if (!host && !drive) return ["No disk", "One failed disk can lose data or stop the cluster"];
  const unit = host ? "host" : "disk";
  if (hosts.some(({ state }) => state !== "up") || underReplicated?.chunks || underReplicated?.at_least || crowded) return ["Less than usual", `Any one ${unit}, once the repair is complete`];
  if (single) return [`Any one ${unit}`, `Except for ${plural(single, "bucket")} with one copy`];
  return [`Any one ${unit}`, !host ? "But not an entire host" : drive ? "Without losing data or stopping" : "But not the drive that several hosts share"];
}

function Figures({ status }) {
  if (status.role === "standby") return null; // its own metadata has no objects
  const { classes = [], copies, usable_bytes: usable } = status;
  const sum = (field) => classes.reduce((total, one) => total + one[field], 0);
  const figures = {
    Stored: classes.length ? [formatSize(sum("content_bytes")), "Object data, not counting replicas"] : UNKNOWN,
    Objects: classes.length ? [formatCount(sum("objects")), "Including previous versions"] : UNKNOWN,
    "Usable space": usable === null ? UNKNOWN : [formatSize(usable), `For new objects with ${plural(copies, "copy", "copies")}`],
    "Survives losing": describeFaultTolerance(status),
  };
  return html`
    <dl class="figures">${Object.entries(figures).map(([name, [value, explanation]]) => html`
      <div class="card"><dt>${name}</dt><dd><strong>${value}</strong><small>${explanation}</small></dd></div>
    `)}</dl>
  `;
}

const Growth = ({ growth: { bytes_per_day: rate, measured_s: measured, full_in_s: left, buckets } }) => html`
  <h2 class="heading">Growth</h2>
  <div class="card">
    <p>${rate > 0 ? `${formatSize(rate)} a day` : "None"} in the last ${duration(measured)}.${left > 0 && ` At this rate the drives will be full in about ${duration(left)}.`}</p>
    ${Object.entries(buckets).map(([name, bytes]) => html`<div class="inline"><span>${name}</span><span class="muted">${formatSize(bytes)} of objects a day</span></div>`)}
  </div>
`;

export function Overview({ status, session }) {
  useEffect(status.reload, []); // the cached status may predate an upload on the previous page
  return html`
    <main>
      <header class="title"><h1>Overview</h1><a href=${routeUrl(["cluster"])}>The cluster in detail</a></header>
      <${WhenLoaded} loaded=${status}>${(found) => html`
        <${HealthSummary} loaded=${status} session=${session} />
        ${!status.error && html`<${Figures} status=${found} /><${Hosts} status=${found} /><${Standbys} status=${found} /><${Backups} status=${found} session=${session} />`}
        ${!status.error && found.growth && html`<${Growth} growth=${found.growth} />`}
        <h2 class="heading">Connect a client</h2>
        <div class="card"><${Connect} /></div>
        <${Charts} />
      `}<//>
    </main>
  `;
}
