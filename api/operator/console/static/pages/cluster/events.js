// Recent events of the cluster: the newest first.

import { html, useState } from "../../vendor/preact.js";
import { getter } from "../../parts/api.js";
import { Badge, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { fullTime } from "../../parts/format.js";

const EVERY_MS = 5000;
const SHOWN = 6;

const KINDS = {
  node_up: ["good", "up"],
  node_down: ["bad", "down"],
  node_full: ["warn", "full"],
  node_failed: ["bad", "failed"],
  leader_changed: ["", "leader"],
  health_changed: ["", "health"],
  repair_begun: ["warn", "repair"],
  repair_done: ["good", "repair"],
};

function Event({ event }) {
  const [kind, label] = KINDS[event.kind] ?? ["", "event"];
  return html`<li><${Badge} kind=${kind}>${label}<//><span>${event.text}</span><span class="muted">${fullTime(event.at_ms)}</span></li>`;
}

export function Events() {
  const loaded = useLoaded(getter("/operator/events"), [], EVERY_MS);
  const [showsAll, setShowsAll] = useState(false);
  return html`
    <section class="card events">
      <h2>Events</h2>
      <${WhenLoaded} loaded=${loaded}>${({ process, events }) => html`
        ${events.length === 0
          ? html`<p class="muted">No events since the API process ${process} started.</p>`
          : html`<ol>${(showsAll ? events : events.slice(0, SHOWN)).map((event) => html`<${Event} event=${event} />`)}</ol>`}
        ${events.length > SHOWN && html`<button class="secondary" onClick=${() => setShowsAll(!showsAll)}>${showsAll ? "Show fewer" : `Show all ${events.length}`}</button>`}
      `}<//>
    </section>
  `;
}
