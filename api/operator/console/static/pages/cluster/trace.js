// A live trace of the requests on all hosts, newest first, with a filter.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { Badge, Empty, LoadError } from "../../parts/fields.js";
import { formatSize } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

const SHOWN = 200;
const EMPTY_TRACE = { requests: [], seen: 0, dropped: 0, unreachable: [], processes: [], gap: false };

const mergePage = (known, page) => ({
  ...page,
  requests: [...page.requests.slice(-SHOWN).reverse(), ...known.requests].slice(0, SHOWN),
  seen: known.seen + page.requests.length,
  dropped: Object.values(page.dropped).reduce((sum, count) => sum + count, known.dropped),
  gap: known.gap || page.gap,
});

const Row = ({ request: one }) => html`
  <tr>
    <th scope="row" title=${one.request_id}>${one.method} ${one.path}</th>
    <td data-name="Status"><${Badge} kind=${one.status >= 500 ? "bad" : one.status >= 400 ? "warn" : "good"}>${one.status}<//> ${one.code}</td>
    <td data-name="User">${one.user || "–"}</td>
    <td data-name="Client">${one.client}</td>
    <td data-name="Duration" class="number">${one.ms.toFixed(1)} ms</td>
    <td data-name="Bytes" class="number">${formatSize(one.received_bytes + one.sent_bytes)}</td>
    <td data-name="Process">${one.process}</td>
    <td data-name="Time">${new Date(one.time).toLocaleTimeString()}</td>
  </tr>
`;

export const Warning = ({ children }) => html`<div class="problem" role="alert"><${Icon} name="alert" /><div>${children}</div></div>`;

export function Trace() {
  const [filter, setFilter] = useState(null); // null while the trace is stopped
  const [found, setFound] = useState(EMPTY_TRACE);
  const [error, setError] = useState();
  useEffect(() => {
    if (!filter) return undefined;
    const aborter = new AbortController();
    async function follow() {
      for (const query = new URLSearchParams(filter); ;) {
        const page = await callApi("GET", `/operator/trace?${query}`, undefined, { signal: aborter.signal });
        query.set("cursor", page.cursor);
        setFound((known) => mergePage(known, page));
      }
    }
    follow().catch((reason) => {
      if (aborter.signal.aborted) return;
      setError(reason);
      setFilter(null);
    });
    return () => aborter.abort();
  }, [filter]);
  function toggle(event) {
    event.preventDefault();
    setError(undefined);
    if (!filter) setFound(EMPTY_TRACE);
    setFilter(filter ? null : [...new FormData(event.target)].filter(([, value]) => value));
  }
  const field = { disabled: Boolean(filter), autocapitalize: "off" };
  const state = !filter ? "Stopped" : found.cursor ? `Tracing ${found.processes.join(", ")}` : "Starting…";
  return html`
    <main>
      <header class="title"><h1>Requests</h1></header>
      <form class="card" onSubmit=${toggle}>
        <div class="pair">
          <label>Bucket<input name="bucket" placeholder="Any" ...${field} /></label>
          <label>User<input name="user" placeholder="Any" ...${field} /></label>
          <label>Status<input name="status" placeholder="Such as 403,5xx" ...${field} /></label>
          <label>Minimum duration (ms)<input name="ms_min" type="number" min="0" placeholder="0" ...${field} /></label>
        </div>
        <div class="inline"><span class="muted" role="status">${state}</span><button>${filter ? "Stop" : "Start"}</button></div>
      </form>
      ${error && html`<${LoadError} error=${error} />`}
      ${found.unreachable.length > 0 && html`<${Warning}>Requests are missing from these processes, which do not respond: ${found.unreachable.join(", ")}<//>`}
      ${found.dropped > 0 && html`<${Warning}>Requests dropped from the trace: ${found.dropped.toLocaleString()}. Use a filter to trace fewer requests.<//>`}
      ${found.gap && html`<${Warning}>Requests may be missing, because the trace was interrupted.<//>`}
      ${found.seen > SHOWN && html`<p class="muted">The newest ${SHOWN} of ${found.seen.toLocaleString()} requests.</p>`}
      ${found.seen ? html`
        <section class="card"><table class="stacked requests">
          <thead><tr><th scope="col">Request</th><th scope="col">Status</th><th scope="col">User</th><th scope="col">Client</th><th scope="col" class="number">Duration</th><th scope="col" class="number">Bytes</th><th scope="col">Process</th><th scope="col">Time</th></tr></thead>
          <tbody>${found.requests.map((request) => html`<${Row} key=${request.request_id} request=${request} />`)}</tbody>
        </table></section>
      ` : !error && html`<${Empty} icon="search" title="No requests yet"><p>After you press Start, the requests of all hosts appear here.</p><//>`}
    </main>
  `;
}
