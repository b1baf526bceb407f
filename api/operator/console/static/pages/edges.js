// The Edges page: the state and hit rate of each edge cache, and the dialogs that add and remove an edge.

import { html } from "../vendor/preact.js";
import { callApi, getter, operatorPath } from "../parts/api.js";
import { SecretDialog, openConfirm, openDialog, openForm } from "../parts/dialog.js";
import { Badge, CopyField, Empty, WhenLoaded, useCurrent } from "../parts/fields.js";
import { formatSize, relativeTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { Field, splitList } from "../parts/inputs.js";

const REFRESH_MS = 5000;
const STATES = { up: ["good", "up"], silent: ["bad", "not responding"], new: ["", "not started"] };

const showToken = ({ name, origins, token }) => openDialog(SecretDialog, {
  title: `The token of ${name}`,
  children: html`
    <p>The token is shown only once. The edge will connect to ${origins.join(", ")}.</p>
    <${CopyField} label="Token" text=${token} />
    <${CopyField} label="Run this on the host of the edge" text=${`TRILITH_EDGE_TOKEN=${token} trilith edge run cache --port 9000 --size 100GiB`} />
  `,
});

const addEdge = () => openForm({
  title: "New edge",
  action: "Add the edge",
  fields: html`
    <${Field} label="Name" name="name" required maxlength="64" placeholder="lisbon" />
    <${Field} label="Cluster URLs that the edge connects to" name="origins" placeholder="Optional, such as https://s3.example.com" />
  `,
  onSubmit: (draft) => callApi("POST", operatorPath("edges"), { name: draft.get("name").trim(), origins: splitList(draft.get("origins")) }),
  fieldOf: { EdgeExists: "name" },
  onDone: showToken,
});

const removeEdge = (name) => openConfirm({
  title: "Remove the edge",
  action: "Remove",
  text: html`The token of <strong>${name}</strong> will be revoked, so the edge's clients will get errors.`,
  onSubmit: () => callApi("DELETE", operatorPath("edges", name)),
});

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
  const edges = useCurrent(getter(operatorPath("edges")), [], REFRESH_MS);
  return html`
    <main>
      <header class="title"><h1>Edges</h1>${session.root && html`<button onClick=${addEdge}><${Icon} name="plus" /> New edge</button>`}</header>
      <${WhenLoaded} loaded=${edges}>${({ edges: found }) => (found.length ? html`
        <section class="card">
          <table class="stacked">
            <thead><tr>
              <th scope="col">Name</th><th scope="col">State</th><th scope="col" class="number">Hit rate</th><th scope="col" class="number">Served</th>
              <th scope="col" class="number">Fetched</th><th scope="col">Cache</th><th scope="col">Last seen</th><th scope="col"><span class="hidden">Actions</span></th>
            </tr></thead>
            <tbody>${found.map((edge) => html`<${Row} key=${edge.name} edge=${edge} onRemove=${session.root && removeEdge} />`)}</tbody>
          </table>
        </section>
      ` : html`<${Empty} icon="globe" title="No edges"><p>An edge is a cache on another host, which serves objects near their readers.</p><//>`)}<//>
    </main>
  `;
}
