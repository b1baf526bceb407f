// Users with their rights and access keys.

import { html, useMemo, useState } from "../vendor/preact.js";
import { call, may, query } from "../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../parts/dialog.js";
import { Badge, Empty, Waiting, useLoaded } from "../parts/fields.js";
import { ago, fullTime, plural } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { failed, notify } from "../parts/notices.js";
import { go, to } from "../parts/route.js";
import { Rows } from "../parts/rows.js";
import { Groups, Policies } from "./access/attached.js";
import { NewKey } from "./access/own_keys.js";
import { Quota } from "./settings/quota.js";
import { RateLimits } from "./settings/rates.js";

const RIGHTS = [
  ["read", "Read"],
  ["write", "Store and replace"],
  ["delete", "Delete"],
  ["list", "List names"],
  ["past", "Read snapshots"],
  ["snapshot", "Take snapshots"],
  ["import", "Import ids and dates"],
  ["all", "Everything, also settings"],
];
const DAY_MS = 86400000;

async function loadUsers(signal) {
  const users = [];
  let after;
  do {
    const page = await call("GET", `/operator/users${query({ limit: 1000, details: true, after })}`, undefined, { signal });
    users.push(...page.users);
    after = page.next;
  } while (after);
  return users;
}

const path = (...names) => `/operator/${names.map(encodeURIComponent).join("/")}`;

// ---- rights

// The grants of a form, {} for none.
function rightsIn(form) {
  if (["all", "none"].includes(form.get("kind"))) return {};
  const grants = form.getAll("place").map((place, row) => ({ buckets: [place.includes("/") ? place.trimStart() : place.trim()], rights: form.getAll(`rights-${row}`) }));
  return { grants: grants.filter(({ buckets }) => buckets[0]) };
}

const NEW_ROW = { place: "", rights: ["read", "list"] };

// One row for each bucket or folder. `present` has the grants to start from; with it, the choice `all` is not offered.
function RightsFields({ all, none, isNarrow = false, present }) {
  const [kind, setKind] = useState(isNarrow || present ? "some" : "all");
  const [rows, setRows] = useState(present?.flatMap(({ buckets, rights }) => buckets.map((place) => ({ place, rights }))) ?? [NEW_ROW]);
  return html`
    ${!present && html`
      <fieldset class="options">
        <legend>May do</legend>
        <label><input type="radio" name="kind" value="all" checked=${kind === "all"} onChange=${() => setKind("all")} /><span>${all}</span></label>
        <label><input type="radio" name="kind" value="some" checked=${kind === "some"} onChange=${() => setKind("some")} /><span>Only some things, in some buckets</span></label>
        ${none && html`<label><input type="radio" name="kind" value="none" checked=${kind === "none"} onChange=${() => setKind("none")} /><span>${none}</span></label>`}
      </fieldset>
    `}
    ${kind === "some" && html`
      ${rows.map(({ place, rights }, row) => html`
        <label>Bucket or folder
          <input name="place" required=${rows.length === 1} defaultValue=${place} placeholder="photos, or documents/2026/" spellcheck="false" autocapitalize="off" />
        </label>
        <fieldset><legend>Rights</legend><div class="choices">
          ${RIGHTS.map(([value, text]) => html`<label><input type="checkbox" name=${`rights-${row}`} value=${value} defaultChecked=${rights.includes(value)} /> ${text}</label>`)}
        </div></fieldset>
      `)}
      <button type="button" class="link" onClick=${() => setRows([...rows, NEW_ROW])}>Add a bucket or folder</button>
    `}
  `;
}

// ---- keys

function Key({ entry, mayChange, onChange, onRemove }) {
  const expired = entry.expires && new Date(entry.expires) < new Date();
  const facts = [
    entry.used ? `used ${ago(entry.used)}` : "never used",
    entry.expires && `${expired ? "expired" : "expires"} ${ago(entry.expires)}`,
    entry.rights && `only ${entry.rights}`,
    entry.description,
  ].filter(Boolean);
  return html`
    <li>
      <span><code>${entry.access_key}</code>${!entry.active && html` <${Badge} kind="warn">inactive<//>`}${expired && html` <${Badge} kind="warn">expired<//>`}
        <small>${facts.join(" · ")}</small></span>
      ${mayChange && html`
        <button class="link" onClick=${() => onChange({ active: !entry.active })}>${entry.active ? "Deactivate" : "Activate"}</button>
        <button class="quiet" aria-label=${`Delete the key ${entry.access_key}`} title="Delete" onClick=${onRemove}><${Icon} name="trash" /></button>
      `}
    </li>
  `;
}

// ---- one user

const accountOf = (arn) => arn.split(":")[4];

function User({ user, session, onChange, onClose }) {
  const mayChange = may(session, "ManageUsers");
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  const done = (text) => () => { notify(text); onChange(); };
  async function addKey(form) {
    const days = Number(form.get("days"));
    const expires = days ? new Date(Date.now() + days * DAY_MS).toISOString() : null;
    const made = await call("POST", path("users", user.name, "keys"), { description: form.get("description"), expires, ...rightsIn(form) });
    onChange();
    setTimeout(setDialog, 0, { made }); // after the form has closed
  }
  const setKey = (key, change) => call("PUT", path("keys", key), change).then(done("The key is changed."), failed);
  return html`
    <${Dialog} side title=${user.name} onClose=${onClose}>
      <section>
        <h3>May do ${mayChange && user.grants.length > 0 && html`<button class="link" onClick=${() => setDialog("rights")}>Change</button>`}</h3>
        ${user.rights?.length ? html`<ul class="plain">${user.rights.map((text) => html`<li>${text}</li>`)}</ul>` : html`<p class="soft">Nothing yet.</p>`}
      </section>
      ${user.arn.endsWith(":root") && html`<section><h3>Quota</h3><${Quota} path=${path("users", user.name, "quota")} kind="user" mayChange=${may(session, "ManageQuotas")} /></section>`}
      <section><h3>Rate limits</h3><${RateLimits} path=${path("users", user.name, "limits")} mayChange=${may(session, "ManageQuotas")} /></section>
      ${accountOf(user.arn) === accountOf(session.arn) && html`
        <${Policies} kind="User" name=${user.name} mayChange=${mayChange} onChange=${onChange} />
        <${Groups} user=${user.name} mayChange=${mayChange} onChange=${onChange} />
      `}
      <section>
        <h3>Access keys ${mayChange && html`<button class="link" onClick=${() => setDialog("key")}>New key</button>`}</h3>
        <ul class="keys">${user.keys.map((entry) => html`
          <${Key} key=${entry.access_key} entry=${entry} mayChange=${mayChange} onChange=${(change) => setKey(entry.access_key, change)} onRemove=${() => setDialog({ remove: entry.access_key })} />
        `)}</ul>
      </section>
      ${mayChange && html`<footer><button class="danger" onClick=${() => setDialog("delete")}><${Icon} name="trash" /> Delete the user</button></footer>`}

      ${dialog === "rights" && html`
        <${FormDialog} title="Change rights" action="Save" onClose=${close} onSubmit=${async (form) => { await call("PUT", path("users", user.name), rightsIn(form)); onChange(); }}>
          <p class="soft">Empty a name to remove its rights.${user.rights.length > 1 && " The user's other policies stay in force."}</p>
          <${RightsFields} present=${user.grants} />
        <//>
      `}
      ${dialog === "key" && html`
        <${FormDialog} title="New access key" action="Create" onSubmit=${addKey} onClose=${close}>
          <label>What is it for?<input name="description" maxlength="200" placeholder="Backup of the office" /></label>
          <label>Works for
            <select name="days"><option value="0">Ever</option><option value="7">7 days</option><option value="30">30 days</option><option value="365">A year</option></select>
          </label>
          <${RightsFields} all="All that the user may" />
        <//>
      `}
      ${dialog?.made && html`<${NewKey} made=${dialog.made} onClose=${close} />`}
      ${dialog?.remove && html`
        <${Confirm} title="Delete the key" action="Delete" onClose=${close} onSubmit=${async () => { await call("DELETE", path("keys", dialog.remove)); onChange(); }}>
          Programs and people who use <code>${dialog.remove}</code> will be refused at once.
        <//>
      `}
      ${dialog === "delete" && html`
        <${Confirm} title="Delete the user" action="Delete" onClose=${close} onSubmit=${async () => { await call("DELETE", path("users", user.name)); onChange(); onClose(); }}>
          <strong>${user.name}</strong> and its access keys will be gone. Its buckets stay.
        <//>
      `}
    <//>
  `;
}

// ---- all users

const COLUMNS = [{ name: "Name" }, { name: "May do", className: "wide" }, { name: "Keys", className: "number" }, { name: "Last used", className: "time" }];

export function Users({ route, session }) {
  const users = useLoaded(loadUsers, []);
  const [text, setText] = useState("");
  const [dialog, setDialog] = useState(null);
  const shown = useMemo(() => (users.data ?? []).filter(({ name }) => name.toLowerCase().includes(text.trim().toLowerCase())), [users.data, text]);
  const open = users.data?.find(({ name }) => name === route.query.show);

  async function add(form) {
    const name = form.get("name").trim();
    const isEmpty = form.get("kind") === "none";
    const made = await call("POST", "/operator/users", { name, own_account: !isEmpty, ...rightsIn(form) });
    users.reload();
    setTimeout(setDialog, 0, { made, next: isEmpty && name });
  }
  const row = (index) => {
    const { name, rights, keys } = shown[index];
    const used = keys.map((key) => key.used).filter(Boolean).sort().at(-1);
    return html`
      <td><a class="main name" href=${to(["users"], { show: name })}><${Icon} name="users" /><span>${name}</span></a></td>
      <td class="wide"><span class="cut" title=${rights?.join("; ")}>${rights?.join("; ") || "nothing yet"}</span></td>
      <td class="number">${keys.length}</td>
      <td class="time" title=${used && fullTime(used)}>${used ? ago(used) : "never"}</td>
    `;
  };
  return html`
    <main class="full">
      <header class="title">
        <h1>Users</h1>
        ${users.data?.length > 8 && html`
          <label class="search"><span class="hidden">Find a user</span><${Icon} name="search" />
            <input type="search" placeholder="Find a user" value=${text} onInput=${(event) => setText(event.target.value)} /></label>
        `}
        ${may(session, "ManageUsers") && html`<button onClick=${() => setDialog("add")}><${Icon} name="plus" /> New user</button>`}
      </header>
      <${Waiting} loaded=${users}>${(all) => {
        if (!all.length) return html`<${Empty} icon="users" title="No users yet"><p>Give each person and program a user, so that each can be stopped alone.</p><//>`;
        if (!shown.length) return html`<${Empty} icon="search" title="No user has this in the name" />`;
        return html`<${Rows} label="Users" columns=${COLUMNS} count=${shown.length} row=${row} keyOf=${(index) => shown[index].name} resetKey=${text} />
          <footer class="foot"><span>${plural(all.length, "user")}</span></footer>`;
      }}<//>
      ${dialog === "add" && html`
        <${FormDialog} title="New user" action="Create" onSubmit=${add} onClose=${() => setDialog(null)}>
          <label>Name<input name="name" required maxlength="64" autocapitalize="off" spellcheck="false" autofocus /></label>
          <${RightsFields} all="Everything in buckets of its own, which it can create" none="Nothing yet: it gets policies or groups next" isNarrow />
        <//>
      `}
      ${dialog?.made && html`<${NewKey} made=${dialog.made} onClose=${() => { setDialog(null); go(["users"], { show: dialog.next }); }} />`}
      ${open && html`<${User} key=${open.name} user=${open} session=${session} onChange=${users.reload} onClose=${() => go(["users"])} />`}
    </main>
  `;
}
