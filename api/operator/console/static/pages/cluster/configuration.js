// Shows the settings that all hosts share, without secrets. They are read-only here, because changing them restarts
// processes.

import { html, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { Empty, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";

const formatValue = (value) => (value === null || value === "" ? "not set" : typeof value === "string" ? value : JSON.stringify(value));

const Table = ({ title, rows }) => rows.length > 0 && html`
  <section class="card">
    <h2>${title}</h2>
    <dl class="facts configuration">${rows.map(([key, value]) => html`<div><dt>${key}</dt><dd>${formatValue(value)}</dd></div>`)}</dl>
  </section>
`;

export function Configuration() {
  const loaded = useLoaded((signal) => callApi("GET", "/operator/settings", undefined, { signal }), []);
  const [text, setText] = useState("");
  return html`
    <main>
      <header class="title">
        <h1>Settings</h1>
        <label class="search"><span class="hidden">Find a setting</span><${Icon} name="search" />
          <input type="search" placeholder="Find a setting" value=${text} onInput=${(event) => setText(event.target.value)} /></label>
      </header>
      <p class="muted">To change a setting on all hosts, run <code>trilith settings set KEY=VALUE</code> on one of them.</p>
      <${WhenLoaded} loaded=${loaded}>${({ values, changed }) => {
        const rows = Object.entries(values).filter(([key]) => key.includes(text.trim()));
        if (!rows.length) return html`<${Empty} icon="search" title="No matching settings" />`;
        return html`
          <${Table} title="Changed" rows=${rows.filter(([key]) => changed.includes(key))} />
          <${Table} title="Default values" rows=${rows.filter(([key]) => !changed.includes(key))} />
        `;
      }}<//>
    </main>
  `;
}
