// The logs of all hosts, their audit log, and the alerts that they have sent: the newest line first, with a filter.

import { html, useState } from "../../vendor/preact.js";
import { call } from "../../parts/api.js";
import { Badge, Empty, Waiting, useLoaded } from "../../parts/fields.js";
import { to } from "../../parts/route.js";
import { Warning } from "./trace.js";

const SHOWN = 200;

const details = (fields) => Object.entries(fields)
  .filter(([name]) => name !== "part")
  .map(([name, value]) => `${name}=${typeof value === "string" ? value : JSON.stringify(value)}`)
  .join("  ");

const Row = ({ line }) => html`
  <tr>
    <th scope="row"><div>${line.event}<br /><small class="soft">${details(line.fields)}</small></div></th>
    <td data-name="Level">${line.level === "info" ? "info" : html`<${Badge} kind=${line.level === "warning" ? "warn" : "bad"}>${line.level}<//>`}</td>
    <td data-name="Process">${line.process}${line.host && ` on ${line.host}`}</td>
    <td data-name="Time">${new Date(line.time).toLocaleString()}</td>
  </tr>
`;

// By the second name in the URL. `query` selects the lines, and `about` says what they are.
const KINDS = {
  "": { title: "Logs", query: "" },
  audit: {
    title: "Audit log",
    query: "&audit=true",
    about: html`Every change and every refused request, unless <code>audit.enabled</code> is off. A refused request is a warning.`,
  },
  alerts: {
    title: "Alerts",
    query: "&text=%22event%22%3A%22alert_",
    about: html`The problems that were sent to the URL of <code>trilith settings set alerts.webhook=URL</code>. The overview has the present problems.`,
  },
};

export function Logs({ route }) {
  const kind = KINDS[route.name] ?? KINDS[""];
  const [query, setQuery] = useState(`limit=${SHOWN}`);
  const loaded = useLoaded((signal) => call("GET", `/operator/logs?${query}${kind.query}`, undefined, { signal }), [query]);
  function show(event) {
    event.preventDefault();
    setQuery(`${new URLSearchParams([["limit", SHOWN], ...new FormData(event.target)].filter(([, value]) => value))}`.replaceAll("+", "%20"));
    loaded.reload();
  }
  const field = { spellcheck: false, autocapitalize: "off" };
  return html`
    <main>
      <header class="title">
        <h1>${kind.title}</h1>
        <div class="actions">
          ${Object.entries(KINDS).map(([name, one]) => one !== kind && html`<a class="secondary" role="button" href=${to(["logs", name])}>${one.title}</a>`)}
        </div>
      </header>
      ${kind.about && html`<p class="soft">${kind.about}</p>`}
      <form class="card" onSubmit=${show}>
        <div class="pair">
          <label>Level<select name="level"><option value="">All</option><option value="warning">Warnings and errors</option><option value="error">Errors</option></select></label>
          ${kind !== KINDS.alerts && html`<label>Text<input name="text" placeholder="Such as the id of a request" ...${field} /></label>`}
          <label>Host<input name="host" placeholder="Any" ...${field} /></label>
          <label>Process<input name="process" placeholder="Such as chunk-2" ...${field} /></label>
        </div>
        <div class="inline"><span class="soft" role="status">${loaded.data?.more && `The newest ${loaded.data.lines.length} lines`}</span><button>Show</button></div>
      </form>
      <${Waiting} loaded=${loaded}>${({ lines, missing }) => html`
        ${loaded.error && html`<${Warning}>These lines are not current: ${loaded.error.message}<//>`}
        ${missing.map((reason) => html`<${Warning}>Logs are missing from ${reason}<//>`)}
        ${lines.length ? html`
          <section class="card"><table class="stacked requests">
            <thead><tr><th scope="col">Event</th><th scope="col">Level</th><th scope="col">Process</th><th scope="col">Time</th></tr></thead>
            <tbody>${[...lines].reverse().map((line) => html`<${Row} line=${line} />`)}</tbody>
          </table></section>
        ` : html`<${Empty} icon="search" title="No line matches" />`}
      `}<//>
    </main>
  `;
}
