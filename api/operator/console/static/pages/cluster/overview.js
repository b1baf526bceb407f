// The Overview page: the cluster's health, usage and fault tolerance, and how clients connect.

import { html, useEffect } from "../../vendor/preact.js";
import { Connect } from "../../parts/connect.js";
import { WhenLoaded } from "../../parts/fields.js";
import { capitalize, duration, formatCount, formatSize } from "../../parts/format.js";
import { routeUrl } from "../../parts/route.js";
import { BackupSummary } from "./backups.js";
import { isCoded } from "./classes.js";
import { Standbys } from "./standbys.js";
import { Charts } from "./charts.js";
import { HealthSummary } from "./findings.js";
import { Hosts } from "./hosts.js";

const UNKNOWN = ["–", "Currently unknown"];

function Figures({ status }) {
  if (status.role === "standby") return null; // its own metadata has no objects
  const { classes = [], tolerance } = status;
  const [standard] = classes;
  const usable = standard?.usable_bytes ?? null;
  const sum = (field) => classes.reduce((total, one) => total + one[field], 0);
  const figures = {
    Stored: classes.length ? [formatSize(sum("content_bytes")), "Object data, not counting replicas"] : UNKNOWN,
    Objects: classes.length ? [formatCount(sum("objects")), "Including previous versions"] : UNKNOWN,
    "Usable space": usable === null ? UNKNOWN : [formatSize(usable), `For new objects with ${isCoded(standard) ? "erasure coding " : ""}${standard.scheme}`],
    "Survives losing": tolerance ? [tolerance.losses, tolerance.detail].map(capitalize) : UNKNOWN,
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
        ${!status.error && html`<${Figures} status=${found} /><${Hosts} status=${found} /><${Standbys} status=${found} /><${BackupSummary} status=${found} session=${session} />`}
        ${!status.error && found.growth && html`<${Growth} growth=${found.growth} />`}
        <h2 class="heading">Connect a client</h2>
        <div class="card"><${Connect} /></div>
        <${Charts} />
      `}<//>
    </main>
  `;
}
