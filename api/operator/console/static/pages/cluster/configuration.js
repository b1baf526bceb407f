// The settings that all hosts share, without their secrets. Only the command changes them, because that restarts processes.

import { html, useState } from "../../vendor/preact.js";
import { call } from "../../parts/api.js";
import { Empty, Waiting, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";

const inWords = (value) => (value === null || value === "" ? "not set" : typeof value === "string" ? value : JSON.stringify(value));

const Table = ({ title, rows }) => rows.length > 0 && html`
  <section class="card">
    <h2>${title}</h2>
    <dl class="facts configuration">${rows.map(([key, value]) => html`<div><dt>${key}</dt><dd>${inWords(value)}</dd></div>`)}</dl>
  </section>
`;

export function Configuration() {
  const loaded = useLoaded((signal) => call("GET", "/operator/settings", undefined, { signal }), []);
  const [text, setText] = useState("");
  return html`
    <main>
      <header class="title">
        <h1>Settings</h1>
        <label class="search"><span class="hidden">Find a setting</span><${Icon} name="search" />
          <input type="search" placeholder="Find a setting" value=${text} onInput=${(event) => setText(event.target.value)} /></label>
      </header>
      <p class="soft">To change a setting on all hosts, run <code>trilith settings set KEY=VALUE</code> on one of them.</p>
      <${Waiting} loaded=${loaded}>${({ values, changed }) => {
        const rows = Object.entries(values).filter(([key]) => key.includes(text.trim()));
        if (!rows.length) return html`<${Empty} icon="search" title="No setting has this in its name" />`;
        return html`
          <${Table} title="Changed" rows=${rows.filter(([key]) => changed.includes(key))} />
          <${Table} title="At their defaults" rows=${rows.filter(([key]) => !changed.includes(key))} />
        `;
      }}<//>
    </main>
  `;
}
