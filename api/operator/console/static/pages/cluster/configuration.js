// The cluster's Settings page: a form for the common settings, and a list of the others. The server supplies the
// explanations, validates the values and hides the secrets (api/operator/settings.py).

import { html, useEffect, useRef, useState } from "../../vendor/preact.js";
import { callApi, getter } from "../../parts/api.js";
import { Badge, Empty, Problem, ServerMessage, WhenLoaded, reloadCurrent, useCurrent } from "../../parts/fields.js";
import { FieldProblem, Form } from "../../parts/form.js";
import { plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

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

// Returns the changes that a form's fields make to `settings`. The default's own value restores the default, and so
// does an empty field, unless empty is itself a value of the setting.
function findChanges(settings, form) {
  return settings.filter((setting) => !setting.set_by).flatMap((setting) => {
    const { key, kind, value, default: usual } = setting;
    const text = kind === "switch" ? String(form.has(key)) : form.get(key)?.trim();
    if (text === undefined || text === toText(setting, value)) return [];
    const isDefault = text ? !setting.is_planned && text === toText(setting, usual) : usual !== "" && !Array.isArray(usual);
    return [{ key, value: isDefault ? null : text }];
  });
}

// `setting` has the value that the form has loaded. `isPending` is more recent.
function Setting({ setting, isPending, isHidden }) {
  const { key, title, kind, meaning, example, set_by: source } = setting;
  const [stored, usual] = [setting.value, setting.default].map((value) => toText(setting, value));
  const [text, setText] = useState(stored);
  const shared = { id: key, name: key, disabled: Boolean(source), "aria-describedby": `${key}-help` };
  return html`
    <div class="card setting" hidden=${isHidden && text === stored}>
      <div class="setting-name"><label for=${key}>${title}</label><small>${key}</small></div>
      ${kind === "switch"
        ? html`<input ...${shared} type="checkbox" role="switch" checked=${text === "true"} onInput=${({ target }) => setText(String(target.checked))} />`
        : html`<input ...${shared} type=${kind === "number" ? "number" : "text"} value=${text} placeholder=${example && `For example, ${example}`} autocomplete="off" onInput=${({ target }) => setText(target.value)} />`}
      <div id=${`${key}-help`}>
        <${FieldProblem} name=${key} />
        <small>
          <${ServerMessage} text=${meaning} /> ${HINTS[kind]} <${ServerMessage} text=${`default: ${describeDefault(setting)}`} />
          ${!source && !setting.is_planned && text !== usual && html`<button type="button" class="link" data-edits aria-label=${`Reset ${title}`} onClick=${() => setText(usual)}>Reset</button>`}
        </small>
        ${text.includes("[hidden]") && html`<small>The secret part is hidden. To change this setting, enter the whole value again.</small>`}
        ${source && html`<small><${Badge} kind="warn">locked<//> <${ServerMessage} text=${`set by ${source} at each start. Change it there`} /></small>`}
        ${setting.needs_restart && html`<small>A change takes effect after you restart Trilith on each host.</small>`}
        ${isPending && html`<small><${Badge} kind="warn">not yet in use<//> The server is applying this change.</small>`}
      </div>
    </div>
  `;
}

const saveBar = ({ submit, isChanged, undo }) => isChanged && html`
  <div class="unsaved">
    <span>You have unsaved changes. Saving restarts the API processes, so requests may wait for a few seconds.</span>
    <button type="button" class="secondary" onClick=${undo}>Discard</button>
    ${submit}
  </div>
`;

// `latest` has the settings as they were last polled, and `matching` has those that the search finds.
function CommonSettings({ latest, matching }) {
  const container = useRef();
  const shown = useRef([]);
  useEffect(() => { reloadCurrent(); }, [JSON.stringify(latest)]); // a form does not poll
  const readChanges = () => (container.current ? findChanges(shown.current, new FormData(container.current.closest("form"))) : []);
  // Only the changed settings are saved, so a change of another setting elsewhere is no conflict.
  function edited(settings) {
    const keys = readChanges().map(({ key }) => key);
    return settings.filter(({ key }) => keys.length === 0 || keys.includes(key)).map(({ value, set_by: source }) => [value, source]);
  }
  async function save(form) {
    const changes = findChanges(shown.current, form);
    if (changes.length === 0) return;
    await callApi("PATCH", PATH, { changes }).catch((error) => {
      throw Object.assign(error, { field: changes[error.operation]?.key });
    });
  }
  function fields(settings) {
    shown.current = settings;
    return html`<div ref=${container}>${[...Map.groupBy(settings, ({ group }) => group)].map(([name, members]) => html`
      <section class="settings">
        <h2 class="heading">${name}</h2>
        <div class="group">${members.map((setting) => html`
          <${Setting} key=${setting.key} setting=${setting} isHidden=${!matching.some(({ key }) => key === setting.key)}
            isPending=${latest.some(({ key, is_pending: isPending }) => key === setting.key && isPending)} />
        `)}</div>
      </section>
    `)}</div>`;
  }
  return html`
    <${Form} load=${async (signal) => (await getter(PATH)(signal)).common} edited=${edited} onSubmit=${save} notice="The settings are saved." buttons=${saveBar}>${fields}<//>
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
  const loaded = useCurrent(getter(PATH), [], POLL_MS);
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
          <${CommonSettings} latest=${common} matching=${shown} />
          <${OtherSettings} rows=${rows} changed=${changed} isOpen=${Boolean(wanted)} />
        `;
      }}<//>
    </main>
  `;
}
