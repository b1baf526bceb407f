// The cluster's Settings page: a form for the common settings, and a list of the others. The server supplies the
// explanations, validates the values and hides the secrets (api/operator/settings.py).

import { html, useEffect, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { Badge, Empty, Problem, ServerMessage, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";

const PATH = "/operator/settings";
const POLL_MS = 3000;

const UNITS = {
  duration: [["d", 86400], ["h", 3600], ["m", 60], ["s", 1]],
  rate: [[" GiB/s", 2 ** 30], [" MiB/s", 2 ** 20], [" KiB/s", 2 ** 10], ["", 1]],
};
const HINTS = { duration: "Use the unit s, m, h or d.", list: "Separate several with commas." };

// Formats a value as it is typed into its field.
function toText({ kind }, value) {
  if (value === null) return "";
  if (kind === "list") return value.join(", ");
  if (!UNITS[kind]) return String(value);
  const [unit, size] = UNITS[kind].find(([, each]) => value >= each && value % each === 0) ?? UNITS[kind].at(-1);
  return `${value / size}${unit}`;
}

function describeDefault(setting) {
  if (setting.is_planned) return "what suits the server's drives";
  if (setting.kind === "switch") return setting.default ? "on" : "off";
  const text = toText(setting, setting.default);
  return text ? `\`${text}\`` : setting.unset;
}

// An empty field restores the default, unless empty is itself a value of the setting.
const toChange = ({ key, default: usual }, draft) => ({ key, value: draft?.trim() || (usual === "" || Array.isArray(usual) ? (draft && "") : null) });

// `draft` is the text that the user has typed, null after a reset to the default, and undefined without a change.
function Setting({ setting, draft, error, onChange }) {
  const { key, title, kind, meaning, example, set_by: source } = setting;
  const [stored, usual] = [setting.value, setting.default].map((value) => toText(setting, value));
  const text = draft === undefined ? stored : (draft ?? usual);
  const edit = (typed) => onChange(typed === stored ? undefined : typed);
  const shared = { id: key, disabled: Boolean(source), "aria-describedby": `${key}-help`, "aria-invalid": error ? "true" : undefined };
  return html`
    <div class="card setting">
      <div class="setting-name"><label for=${key}>${title}</label><small>${key}</small></div>
      ${kind === "switch"
        ? html`<input ...${shared} type="checkbox" role="switch" checked=${text === "true"} onChange=${(event) => edit(String(event.target.checked))} />`
        : html`<input ...${shared} type=${kind === "number" ? "number" : "text"} value=${text} placeholder=${example && `For example, ${example}`}
            spellcheck="false" autocapitalize="off" autocomplete="off" onInput=${(event) => edit(event.target.value)} />`}
      <div id=${`${key}-help`}>
        ${error && html`<${Problem} text=${error} />`}
        <small>
          <${ServerMessage} text=${meaning} /> ${HINTS[kind]} <${ServerMessage} text=${`default: ${describeDefault(setting)}`} />
          ${!source && !setting.is_planned && text !== usual && html`<button type="button" class="link" aria-label=${`Reset ${title}`} onClick=${() => onChange(stored === usual ? undefined : null)}>Reset</button>`}
        </small>
        ${text.includes("[hidden]") && html`<small>The secret part is hidden. To change this setting, enter the whole value again.</small>`}
        ${source && html`<small><${Badge} kind="warn">locked<//> <${ServerMessage} text=${`set by ${source} at each start. Change it there`} /></small>`}
        ${setting.needs_restart && html`<small>A change takes effect after you restart Trilith on each host.</small>`}
        ${setting.is_pending && html`<small><${Badge} kind="warn">not yet in use<//> The server is applying this change.</small>`}
      </div>
    </div>
  `;
}

function CommonSettings({ settings, shown, onSaved }) {
  const [drafts, setDrafts] = useState({});
  const [{ isBusy, failedKey, error }, setState] = useState({});
  const changed = settings.filter(({ key }) => drafts[key] !== undefined);
  useEffect(() => { if (failedKey) document.getElementById(failedKey)?.focus(); }, [failedKey]);
  const reset = (next) => { setDrafts(next); setState({}); };
  async function save(event) {
    event.preventDefault();
    setState({ isBusy: true });
    const changes = changed.map((setting) => toChange(setting, drafts[setting.key]));
    try {
      await callApi("PATCH", PATH, { changes });
      notify(changes.length === 1 ? "The setting is saved." : "The settings are saved.");
      onSaved();
      reset({});
    } catch (failure) {
      setState({ failedKey: changes[failure.operation]?.key, error: failure.message });
    }
  }
  const visible = settings.filter((one) => shown.includes(one) || changed.includes(one));
  return html`
    <form onSubmit=${save}>
      ${[...new Set(visible.map(({ group }) => group))].map((name) => html`
        <h2 class="heading">${name}</h2>
        <div class="group">${visible.filter(({ group }) => group === name).map((setting) => html`
          <${Setting} key=${setting.key} setting=${setting} draft=${drafts[setting.key]} error=${failedKey === setting.key && error}
            onChange=${(draft) => reset({ ...drafts, [setting.key]: draft })} />
        `)}</div>
      `)}
      ${changed.length > 0 && html`
        <div class="unsaved">
          ${error && html`<${Problem} text=${failedKey ? "Nothing was saved. Correct the marked setting." : error} />`}
          <span>${plural(changed.length, "unsaved change")}. Saving restarts the API processes, so requests may wait for a few seconds.</span>
          <button type="button" class="secondary" onClick=${() => reset({})}>Discard</button>
          <button type="submit" aria-busy=${isBusy ? "true" : "false"} disabled=${isBusy}>Save</button>
        </div>
      `}
    </form>
  `;
}

const formatValue = (value) => (value === null || value === "" ? "not set" : typeof value === "string" ? value : JSON.stringify(value));

const OtherSettings = ({ rows, changed, isOpen }) => rows.length > 0 && html`
  <h2 class="heading">Advanced settings</h2>
  <section class="card">
    <p>These rarely need a change. The manual explains them on the page Configuration. To change one, run <code>trilith settings set KEY=VALUE</code> on a host.</p>
    <details open=${isOpen}>
      <summary>${plural(rows.length, "setting")}</summary>
      <dl class="facts configuration">${rows.map(([key, value]) => html`
        <div><dt>${key}</dt><dd>${formatValue(value)} ${changed.includes(key) && html`<${Badge}>changed<//>`}</dd></div>
      `)}</dl>
    </details>
  </section>
`;

export function Configuration({ session }) {
  const loaded = useLoaded((signal) => callApi("GET", PATH, undefined, { signal }), [], POLL_MS);
  const [text, setText] = useState("");
  const wanted = text.trim().toLowerCase();
  return html`
    <main>
      <header class="title">
        <h1>Settings</h1>
        <label class="search"><span class="hidden">Find a setting</span><${Icon} name="search" />
          <input type="search" placeholder="Find a setting" value=${text} onInput=${(event) => setText(event.target.value)} /></label>
      </header>
      <p class="muted">These settings apply to all hosts.${!session.root && " Addresses, the audit log and the advanced settings need the root key."}</p>
      <${WhenLoaded} loaded=${loaded}>${({ common = [], values, changed, needs_restart: needsRestart }) => {
        const shown = common.filter(({ key, title, meaning }) => `${key} ${title} ${meaning}`.toLowerCase().includes(wanted));
        const rows = Object.entries(values).filter(([key]) => key.includes(wanted) && !common.some((one) => one.key === key));
        return html`
          ${needsRestart && html`<${Problem} kind="warn" text="A saved change takes effect only after you restart Trilith. With several hosts, restart one at a time." />`}
          ${!shown.length && !rows.length && html`<${Empty} icon="search" title="No matching settings" />`}
          <${CommonSettings} settings=${common} shown=${shown} onSaved=${loaded.reload} />
          <${OtherSettings} rows=${rows} changed=${changed} isOpen=${Boolean(wanted)} />
        `;
      }}<//>
    </main>
  `;
}
