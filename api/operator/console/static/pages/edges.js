// The Edges page: the state and hit rate of each edge cache, and the dialogs that add and remove an edge.

import { html, useState } from "../vendor/preact.js";
import { callApi } from "../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../parts/dialog.js";
import { Badge, CopyField, Empty, WhenLoaded, useLoaded } from "../parts/fields.js";
import { formatSize, relativeTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";

const REFRESH_MS = 5000;
const PATH = "/operator/edges";
const STATES = { up: ["good", "up"], silent: ["bad", "not responding"], new: ["", "not started"] };

function NewEdge({ onAdded, onClose }) {
  const add = async (form) => onAdded(await callApi("POST", PATH, { name: form.get("name"), origins: form.get("origins").split(/[\s,]+/).filter(Boolean) }));
  return html`
    <${FormDialog} title="New edge" action="Add the edge" onSubmit=${add} onClose=${onClose}>
      <label>Name<input name="name" required maxlength="64" placeholder="lisbon" spellcheck="false" autocapitalize="off" /></label>
      <label>Cluster URLs that the edge connects to<input name="origins" placeholder="Optional, such as https://s3.example.com" spellcheck="false" autocapitalize="off" /></label>
    <//>
  `;
}

const Row = ({ edge, onRemove }) => html`
  <tr>
    <th scope="row">${edge.name}</th>
    <td data-name="State"><${Badge} kind=${STATES[edge.state][0]}>${STATES[edge.state][1]}<//> ${edge.address}</td>
    <td data-name="Hit rate" class="number">${edge.hit_rate === null ? "–" : `${(100 * edge.hit_rate).toFixed(1)} %`}</td>
    <td data-name="Served" class="number">${formatSize(edge.served_bytes)}</td>
    <td data-name="Fetched" class="number">${formatSize(edge.fetched_bytes)}</td>
    <td data-name="Cache">${edge.last_seen ? `${formatSize(edge.cached_bytes)} of ${formatSize(edge.size_bytes)}` : "–"}</td>
    <td data-name="Last seen">${edge.last_seen ? relativeTime(edge.last_seen) : "never"}</td>
    <td class="buttons">${onRemove && html`<button class="quiet" aria-label=${`Remove ${edge.name}`} title="Remove" onClick=${() => onRemove(edge.name)}><${Icon} name="trash" /></button>`}</td>
  </tr>
`;

export function Edges({ session }) {
  const edges = useLoaded(async (signal) => (await callApi("GET", PATH, undefined, { signal })).edges, [], REFRESH_MS);
  const [isAdding, setAdding] = useState(false);
  const [added, setAdded] = useState(null);
  const [removed, setRemoved] = useState(null);
  const show = (edge) => {
    setAdded(edge);
    edges.reload();
  };
  const remove = () => callApi("DELETE", `${PATH}/${encodeURIComponent(removed)}`).then(edges.reload);
  return html`
    <main>
      <header class="title"><h1>Edges</h1>${session.root && html`<button onClick=${() => setAdding(true)}><${Icon} name="plus" /> New edge</button>`}</header>
      <${WhenLoaded} loaded=${edges}>${(found) => (found.length ? html`
        <section class="card">
          <table class="stacked">
            <thead><tr>
              <th scope="col">Name</th><th scope="col">State</th><th scope="col" class="number">Hit rate</th><th scope="col" class="number">Served</th>
              <th scope="col" class="number">Fetched</th><th scope="col">Cache</th><th scope="col">Last seen</th><th scope="col"><span class="hidden">Actions</span></th>
            </tr></thead>
            <tbody>${found.map((edge) => html`<${Row} key=${edge.name} edge=${edge} onRemove=${session.root && setRemoved} />`)}</tbody>
          </table>
        </section>
      ` : html`<${Empty} icon="globe" title="No edges"><p>An edge is a cache on another host, which serves objects near their readers.</p><//>`)}<//>
      ${isAdding && html`<${NewEdge} onAdded=${show} onClose=${() => setAdding(false)} />`}
      ${added && !isAdding && html`
        <${Dialog} title=${`The token of ${added.name}`} onClose=${() => setAdded(null)}>
          <p>The token is shown only once. The edge will connect to ${added.origins.join(", ")}.</p>
          <${CopyField} label="Token" text=${added.token} />
          <${CopyField} label="Run this on the host of the edge" text=${`TRILITH_EDGE_TOKEN=${added.token} trilith edge run cache --port 9000 --size 100GiB`} />
        <//>
      `}
      ${removed && html`<${Confirm} title="Remove the edge" action="Remove" onSubmit=${remove} onClose=${() => setRemoved(null)}>
        The token of <strong>${removed}</strong> will be revoked, so the edge's clients will get errors.<//>`}
    </main>
  `;
}
