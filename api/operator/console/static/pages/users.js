// The Users page: users with their permissions and access keys.

import { html, useMemo, useState } from "../vendor/preact.js";
import { callApi, hasPermission, queryString } from "../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../parts/dialog.js";
import { Badge, Empty, WhenLoaded, useLoaded } from "../parts/fields.js";
import { fullTime, plural, relativeTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { notify, notifyError } from "../parts/notices.js";
import { navigate, routeUrl } from "../parts/route.js";
import { VirtualTable } from "../parts/virtual_table.js";
import { Groups, Policies } from "./access/attached.js";
import { NewKey } from "./access/own_keys.js";
import { Quota } from "./settings/quota.js";
import { RateLimits } from "./settings/rates.js";

const PERMISSIONS = [
  ["read", "Read"],
  ["write", "Write"],
  ["delete", "Delete"],
  ["list", "List"],
  ["past", "Read snapshots"],
  ["snapshot", "Take snapshots"],
  ["import", "Import version IDs and dates"],
  ["all", "Everything, including settings"],
];
const DAY_MS = 86400000;

async function loadUsers(signal) {
  const users = [];
  let after;
  do {
    const page = await callApi("GET", `/operator/users${queryString({ limit: 1000, details: true, after })}`, undefined, { signal });
    users.push(...page.users);
    after = page.next;
  } while (after);
  return users;
}

const path = (...names) => `/operator/${names.map(encodeURIComponent).join("/")}`;

// ---- permissions

const isPartialName = (resource) => resource.includes("/") && !resource.endsWith("/");

// Returns { grants } from a form, or {} if the form does not select specific buckets. A name means a folder, unless the
// user asks for partial names.
function grantsFromForm(form) {
  if (["all", "none"].includes(form.get("kind"))) return {};
  const partial = form.has("partial_name") ? { partial_name: true } : {};
  const asFolder = (resource) => (isPartialName(resource) && !partial.partial_name ? `${resource}/` : resource);
  const grants = form.getAll("resource").map((resource, row) => ({ buckets: [resource.includes("/") ? asFolder(resource.trimStart()) : resource.trim()], rights: form.getAll(`permissions-${row}`) }));
  return { grants: grants.filter(({ buckets }) => buckets[0]), ...partial };
}

const NEW_ROW = { resource: "", rights: ["read", "list"] };

// The permission fields, with one row for each bucket or folder. `current` holds the existing grants; if it is set, the
// choice `all` is not offered.
function PermissionFields({ all, none, isNarrow = false, current }) {
  const [kind, setKind] = useState(isNarrow || current ? "some" : "all");
  const [rows, setRows] = useState(current?.flatMap((grant) => grant.buckets.map((resource) => ({ resource, rights: grant.rights }))) ?? [NEW_ROW]);
  const [hadPartialName] = useState(rows.some(({ resource }) => isPartialName(resource)));
  const setResource = (row, resource) => setRows(rows.map((one, at) => (at === row ? { ...one, resource } : one)));
  return html`
    ${!current && html`
      <fieldset class="options">
        <legend>Permissions</legend>
        <label><input type="radio" name="kind" value="all" checked=${kind === "all"} onChange=${() => setKind("all")} /><span>${all}</span></label>
        <label><input type="radio" name="kind" value="some" checked=${kind === "some"} onChange=${() => setKind("some")} /><span>Selected actions in selected buckets</span></label>
        ${none && html`<label><input type="radio" name="kind" value="none" checked=${kind === "none"} onChange=${() => setKind("none")} /><span>${none}</span></label>`}
      </fieldset>
    `}
    ${kind === "some" && html`
      ${rows.map(({ resource, rights: permissions }, row) => html`
        <label>Bucket or folder
          <input name="resource" required=${rows.length === 1} value=${resource} placeholder="photos, or documents/2026/" spellcheck="false" autocapitalize="off" onInput=${(event) => setResource(row, event.target.value)} />
        </label>
        <fieldset><legend>Allowed actions</legend><div class="choices">
          ${PERMISSIONS.map(([value, text]) => html`<label><input type="checkbox" name=${`permissions-${row}`} value=${value} defaultChecked=${permissions.includes(value)} /> ${text}</label>`)}
        </div></fieldset>
      `)}
      ${rows.some(({ resource }) => isPartialName(resource)) && html`
        <label><input type="checkbox" role="switch" name="partial_name" defaultChecked=${hadPartialName} /> Include all keys that begin with a name that has no trailing slash</label>
      `}
      <button type="button" class="link" onClick=${() => setRows([...rows, NEW_ROW])}>Add a bucket or folder</button>
    `}
  `;
}

// ---- keys

function Key({ entry, mayChange, onChange, onRemove }) {
  const expired = entry.expires && new Date(entry.expires) < new Date();
  const facts = [
    entry.used ? `used ${relativeTime(entry.used)}` : "never used",
    entry.expires && `${expired ? "expired" : "expires"} ${relativeTime(entry.expires)}`,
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
  const mayChange = hasPermission(session, "ManageUsers");
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  const done = (text) => () => { notify(text); onChange(); };
  async function addKey(form) {
    const days = Number(form.get("days"));
    const expires = days ? new Date(Date.now() + days * DAY_MS).toISOString() : null;
    const made = await callApi("POST", path("users", user.name, "keys"), { description: form.get("description"), expires, ...grantsFromForm(form) });
    onChange();
    setTimeout(setDialog, 0, { made }); // after the form has closed
  }
  const setKey = (key, change) => callApi("PUT", path("keys", key), change).then(done("The key was updated."), notifyError);
  return html`
    <${Dialog} side title=${user.name} onClose=${onClose}>
      <section>
        <h3>Permissions ${mayChange && user.grants.length > 0 && html`<button class="link" onClick=${() => setDialog("permissions")}>Change</button>`}</h3>
        ${user.rights?.length ? html`<ul class="plain">${user.rights.map((text) => html`<li>${text}</li>`)}</ul>` : html`<p class="muted">None.</p>`}
      </section>
      ${user.arn.endsWith(":root") && html`<section><h3>Quota</h3><${Quota} path=${path("users", user.name, "quota")} kind="user" mayChange=${hasPermission(session, "ManageQuotas")} /></section>`}
      <section><h3>Rate limits</h3><${RateLimits} path=${path("users", user.name, "limits")} mayChange=${hasPermission(session, "ManageQuotas")} /></section>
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

      ${dialog === "permissions" && html`
        <${FormDialog} title="Change permissions" action="Save" onClose=${close} onSubmit=${async (form) => { await callApi("PUT", path("users", user.name), grantsFromForm(form)); onChange(); }}>
          <p class="muted">Clear a bucket or folder name to remove its permissions.${user.rights.length > 1 && " The user's other policies stay in force."}</p>
          <${PermissionFields} current=${user.grants} />
        <//>
      `}
      ${dialog === "key" && html`
        <${FormDialog} title="New access key" action="Create" onSubmit=${addKey} onClose=${close}>
          <label>Description<input name="description" maxlength="200" placeholder="Backup of the office" /></label>
          <label>Expires after
            <select name="days"><option value="0">Never</option><option value="7">7 days</option><option value="30">30 days</option><option value="365">1 year</option></select>
          </label>
          <${PermissionFields} all="All permissions of the user" />
        <//>
      `}
      ${dialog?.made && html`<${NewKey} made=${dialog.made} onClose=${close} />`}
      ${dialog?.remove && html`
        <${Confirm} title="Delete the key" action="Delete" onClose=${close} onSubmit=${async () => { await callApi("DELETE", path("keys", dialog.remove)); onChange(); }}>
          Applications and people that use <code>${dialog.remove}</code> lose access immediately.
        <//>
      `}
      ${dialog === "delete" && html`
        <${Confirm} title="Delete the user" action="Delete" onClose=${close} onSubmit=${async () => { await callApi("DELETE", path("users", user.name)); onChange(); onClose(); }}>
          <strong>${user.name}</strong> and its access keys will be deleted. The user's buckets are kept.
        <//>
      `}
    <//>
  `;
}

// ---- all users

const COLUMNS = [{ name: "Name" }, { name: "Permissions", className: "wide" }, { name: "Keys", className: "number" }, { name: "Last used", className: "time" }];

export function Users({ route, session }) {
  const users = useLoaded(loadUsers, []);
  const [text, setText] = useState("");
  const [dialog, setDialog] = useState(null);
  const shown = useMemo(() => (users.data ?? []).filter(({ name }) => name.toLowerCase().includes(text.trim().toLowerCase())), [users.data, text]);
  const open = users.data?.find(({ name }) => name === route.query.show);

  async function add(form) {
    const name = form.get("name").trim();
    const isEmpty = form.get("kind") === "none";
    const made = await callApi("POST", "/operator/users", { name, own_account: !isEmpty, ...grantsFromForm(form) });
    users.reload();
    setTimeout(setDialog, 0, { made, next: isEmpty && name });
  }
  const row = (index) => {
    const { name, rights: permissions, keys } = shown[index];
    const used = keys.map((key) => key.used).filter(Boolean).sort().at(-1);
    return html`
      <td><a class="main name" href=${routeUrl(["users"], { show: name })}><${Icon} name="users" /><span>${name}</span></a></td>
      <td class="wide"><span class="cut" title=${permissions?.join("; ")}>${permissions?.join("; ") || "none"}</span></td>
      <td class="number">${keys.length}</td>
      <td class="time" title=${used && fullTime(used)}>${used ? relativeTime(used) : "never"}</td>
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
        ${hasPermission(session, "ManageUsers") && html`<button onClick=${() => setDialog("add")}><${Icon} name="plus" /> New user</button>`}
      </header>
      <${WhenLoaded} loaded=${users}>${(all) => {
        if (!all.length) return html`<${Empty} icon="users" title="No users yet"><p>Create a user for each person and application, so that you can revoke their access separately.</p><//>`;
        if (!shown.length) return html`<${Empty} icon="search" title="No matching users" />`;
        return html`<${VirtualTable} label="Users" columns=${COLUMNS} count=${shown.length} row=${row} keyOf=${(index) => shown[index].name} resetKey=${text} />
          <footer class="foot"><span>${plural(all.length, "user")}</span></footer>`;
      }}<//>
      ${dialog === "add" && html`
        <${FormDialog} title="New user" action="Create" onSubmit=${add} onClose=${() => setDialog(null)}>
          <label>Name<input name="name" required maxlength="64" autocapitalize="off" spellcheck="false" autofocus /></label>
          <${PermissionFields} all="Create buckets, with full access to those buckets" none="None yet: attach policies or groups afterwards" isNarrow />
        <//>
      `}
      ${dialog?.made && html`<${NewKey} made=${dialog.made} onClose=${() => { setDialog(null); navigate(["users"], { show: dialog.next }); }} />`}
      ${open && html`<${User} key=${open.name} user=${open} session=${session} onChange=${users.reload} onClose=${() => navigate(["users"])} />`}
    </main>
  `;
}
