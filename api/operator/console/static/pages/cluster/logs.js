// The logs, audit log and sent alerts of all hosts, newest first, with a filter.

import { html, useState } from "../../vendor/preact.js";
import { getter } from "../../parts/api.js";
import { Badge, Empty, ServerMessage, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { routeUrl } from "../../parts/route.js";
import { Warning } from "./trace.js";

const SHOWN = 200;

const formatFields = (fields) => Object.entries(fields)
  .filter(([name]) => name !== "part")
  .map(([name, value]) => `${name}=${typeof value === "string" ? value : JSON.stringify(value)}`)
  .join("  ");

const Event = ({ line }) => html`<div>${line.event}<br /><small class="muted">${formatFields(line.fields)}</small></div>`;

const Alert = ({ line: { fields: { begun = [], ended = [], reason } } }) => html`
  <div>${[["bad", "problem", begun], ["good", "resolved", ended], ["warn", "not sent", reason ? [reason] : []]].map(([kind, label, texts]) => texts.map((text) => html`
    <p><${Badge} kind=${kind}>${label}<//> <${ServerMessage} text=${text} /></p>
  `))}</div>
`;

const Row = ({ line, view }) => html`
  <tr>
    <th scope="row"><${view} line=${line} /></th>
    <td data-name="Level">${line.level === "info" ? "info" : html`<${Badge} kind=${line.level === "warning" ? "warn" : "bad"}>${line.level}<//>`}</td>
    <td data-name="Process">${line.process}${line.host && ` on ${line.host}`}</td>
    <td data-name="Time">${new Date(line.time).toLocaleString()}</td>
  </tr>
`;

// The kinds of log, by the second segment of the route. `query` selects the lines, and `about` describes them.
const KINDS = {
  "": { title: "Logs", query: "" },
  audit: {
    title: "Audit log",
    query: "&audit=true",
    about: html`Records every change and every denied request, unless <code>audit.enabled</code> is off. Denied requests are logged as warnings.`,
  },
  alerts: {
    title: "Alerts",
    query: "&text=event%3Dalert_",
    view: Alert,
    shows: ({ event }) => event.startsWith("alert_"), // a request may have the same text in its path
    about: html`The alerts that were sent to the webhook, which you set on the Settings page. For current problems, see the Overview page.`,
  },
};

export function Logs({ route }) {
  const kind = KINDS[route.name] ?? KINDS[""];
  const [query, setQuery] = useState(`limit=${SHOWN}`);
  const loaded = useLoaded(getter(`/operator/logs?${query}${kind.query}`), [query]);
  function show(event) {
    event.preventDefault();
    setQuery(`${new URLSearchParams([["limit", SHOWN], ...new FormData(event.target)].filter(([, value]) => value))}`.replaceAll("+", "%20"));
    loaded.reload();
  }
  const lines = loaded.data?.lines.filter(kind.shows ?? Boolean);
  const field = { autocapitalize: "off" };
  return html`
    <main>
      <header class="title">
        <h1>${kind.title}</h1>
        <div class="actions">
          ${Object.entries(KINDS).map(([name, one]) => one !== kind && html`<a class="secondary" role="button" href=${routeUrl(["logs", name])}>${one.title}</a>`)}
        </div>
      </header>
      ${kind.about && html`<p class="muted">${kind.about}</p>`}
      <form class="card" onSubmit=${show}>
        <div class="pair">
          <label>Level<select name="level"><option value="">All</option><option value="warning">Warnings and errors</option><option value="error">Errors</option></select></label>
          ${kind !== KINDS.alerts && html`<label>Text<input name="text" placeholder="Such as a request ID, or status=403" ...${field} /></label>`}
          <label>Host<input name="host" placeholder="Any" ...${field} /></label>
          <label>Process<input name="process" placeholder="Such as chunk-2" ...${field} /></label>
        </div>
        <div class="inline"><span class="muted" role="status">${loaded.data?.more && `The newest ${lines.length} lines`}</span><button>Show</button></div>
      </form>
      <${WhenLoaded} loaded=${loaded}>${({ missing }) => html`
        ${missing.map((reason) => html`<${Warning}>Logs are missing from ${reason}<//>`)}
        ${lines.length ? html`
          <section class="card"><table class="stacked requests">
            <thead><tr><th scope="col">Event</th><th scope="col">Level</th><th scope="col">Process</th><th scope="col">Time</th></tr></thead>
            <tbody>${[...lines].reverse().map((line) => html`<${Row} line=${line} view=${kind.view ?? Event} />`)}</tbody>
          </table></section>
        ` : html`<${Empty} icon="search" title="No matching log lines" />`}
      `}<//>
    </main>
  `;
}
