// The Users page: users with their permissions and access keys.

import { html, useMemo, useState } from "../vendor/preact.js";
import { callApi, callIam, hasPermission, operatorPath, queryString } from "../parts/api.js";
import { Dialog, openConfirm, openForm } from "../parts/dialog.js";
import { Badge, Empty, WhenLoaded, useCurrent } from "../parts/fields.js";
import { fullTime, plural, relativeTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { Field, Select } from "../parts/inputs.js";
import { navigate, routeUrl } from "../parts/route.js";
import { VirtualTable } from "../parts/virtual_table.js";
import { Groups, Policies } from "./access/attached.js";
import { InlinePolicies } from "./access/inline_policies.js";
import { KeyButtons, showNewKey } from "./access/keys.js";
import { GrantFields, PermissionFields, grantsOf } from "./access/permission_fields.js";
import { Quota } from "./settings/quota.js";
import { RateLimits } from "./settings/rates.js";

const DAY_MS = 86400000;
const LIFETIMES = [["0", "Never"], ["7", "7 days"], ["30", "30 days"], ["365", "1 year"]];
const GRANTS_POLICY = "rights"; // the inline policy that holds a user's grants, as in `api/core/access/permissions.py`

const showAll = () => navigate(["users"]);

export async function loadUsers(signal) {
  const users = [];
  let after;
  do {
    const page = await callApi("GET", `/operator/users${queryString({ limit: 1000, details: true, after })}`, undefined, { signal });
    users.push(...page.users);
    after = page.next;
  } while (after);
  return users;
}

async function loadUser(name, signal) {
  const user = (await loadUsers(signal)).find((one) => one.name === name);
  if (!user) throw new Error(`The user ${name} was deleted.`);
  return user;
}

// ---- keys

const expiryOf = (draft) => (Number(draft.get("days")) ? new Date(Date.now() + draft.get("days") * DAY_MS).toISOString() : null);

const addKey = (user) => openForm({
  title: "New access key",
  action: "Create",
  fields: html`
    <${Field} label="Description" name="description" maxlength="200" placeholder="Backup of the office" />
    <${Select} label="Expires after" name="days" options=${LIFETIMES} />
    <${PermissionFields} all="All permissions of the user" initial="all" />
  `,
  onSubmit: (draft) => callApi("POST", operatorPath("users", user, "keys"), { description: draft.get("description"), expires: expiryOf(draft), ...grantsOf(draft) }),
  onDone: (made) => showNewKey(made),
});

const changeExpiry = (user, accessKey) => openForm({
  title: "Expiry of the key",
  load: async (signal) => (await loadUser(user, signal)).keys.find((key) => key.access_key === accessKey)?.expires,
  fields: (expires) => html`<${Select} label="Expires after" name="days" options=${expires ? [["same", `As before: ${fullTime(expires)}`], ...LIFETIMES] : LIFETIMES} />`,
  onSubmit: (draft) => draft.get("days") !== "same" && callApi("PUT", operatorPath("keys", accessKey), { expires: expiryOf(draft) }),
});

function Key({ user, entry, mayChange }) {
  const path = operatorPath("keys", entry.access_key);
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
        <button class="link" aria-label=${`Expiry of the key ${entry.access_key}`} onClick=${() => changeExpiry(user, entry.access_key)}>Expiry</button>
        <${KeyButtons} accessKey=${entry.access_key} isActive=${entry.active} setActive=${(active) => callApi("PUT", path, { active })} remove=${() => callApi("DELETE", path)} />
      `}
    </li>
  `;
}

// ---- one user

const accountOf = (arn) => arn.split(":")[4];

const changePermissions = (name) => openForm({
  title: "Change permissions",
  load: (signal) => loadUser(name, signal),
  edited: ({ grants }) => grants,
  fields: ({ grants, rights: permissions }) => html`
    <p class="muted">Clear a bucket or folder name to remove its permissions.${permissions.length > Math.min(grants.length, 1) && " The user's other policies stay in force."}</p>
    <${GrantFields} grants=${grants} />
  `,
  onSubmit(draft, { grants }) {
    const wanted = grantsOf(draft);
    if (wanted.grants.length) return callApi("PUT", operatorPath("users", name), wanted);
    return grants.length > 0 && callIam("DeleteUserPolicy", { UserName: name, PolicyName: GRANTS_POLICY });
  },
});

const deleteUser = (name) => openConfirm({
  title: "Delete the user",
  action: "Delete",
  text: html`<strong>${name}</strong> and its access keys will be deleted. The user's buckets are kept.`,
  onSubmit: () => callApi("DELETE", operatorPath("users", name)),
  onDone: showAll,
});

function User({ user: { name, arn, rights: permissions, grants, keys }, session }) {
  const [mayChange, mayLimit] = ["ManageUsers", "ManageQuotas"].map((action) => hasPermission(session, action));
  const isInAccount = accountOf(arn) === accountOf(session.arn);
  return html`
    <${Dialog} side title=${name} onClose=${showAll}>
      <section>
        <h3>Permissions ${mayChange && (isInAccount || grants.length > 0) && html`<button class="link" onClick=${() => changePermissions(name)}>Change</button>`}</h3>
        ${permissions?.length ? html`<ul class="plain">${permissions.map((text) => html`<li>${text}</li>`)}</ul>` : html`<p class="muted">None.</p>`}
      </section>
      ${arn.endsWith(":root") && html`<section><h3>Quota</h3><${Quota} path=${operatorPath("users", name, "quota")} kind="user" mayChange=${mayLimit} /></section>`}
      <section><h3>Rate limits</h3><${RateLimits} path=${operatorPath("users", name, "limits")} mayChange=${mayLimit} /></section>
      ${isInAccount && html`
        <${InlinePolicies} kind="User" name=${name} except=${grants.length > 0 && GRANTS_POLICY} mayChange=${mayChange} />
        <${Policies} kind="User" name=${name} mayChange=${mayChange} />
        <${Groups} user=${name} mayChange=${mayChange} />
      `}
      <section>
        <h3>Access keys ${mayChange && html`<button class="link" onClick=${() => addKey(name)}>New key</button>`}</h3>
        <ul class="keys">${keys.map((entry) => html`<${Key} key=${entry.access_key} user=${name} entry=${entry} mayChange=${mayChange} />`)}</ul>
      </section>
      ${mayChange && html`<footer><button class="danger" onClick=${() => deleteUser(name)}><${Icon} name="trash" /> Delete the user</button></footer>`}
    <//>
  `;
}

// ---- all users

const COLUMNS = [{ name: "Name" }, { name: "Permissions", className: "wide" }, { name: "Keys", className: "number" }, { name: "Last used", className: "time" }];

const addUser = () => openForm({
  title: "New user",
  action: "Create",
  fields: html`
    <${Field} label="Name" name="name" required maxlength="64" />
    <${PermissionFields} all="Create buckets, with full access to those buckets" none="None yet: attach policies or groups afterwards" initial="some" />
  `,
  async onSubmit(draft) {
    const isEmpty = draft.get("kind") === "none";
    return { isEmpty, made: await callApi("POST", operatorPath("users"), { name: draft.get("name").trim(), own_account: !isEmpty, ...grantsOf(draft) }) };
  },
  fieldOf: { UserExists: "name", BadUser: "name" },
  onDone: ({ isEmpty, made }) => showNewKey(made, () => isEmpty && navigate(["users"], { show: made.name })),
});

export function Users({ route, session }) {
  const users = useCurrent(loadUsers);
  const [text, setText] = useState("");
  const shown = useMemo(() => (users.data ?? []).filter(({ name }) => name.toLowerCase().includes(text.trim().toLowerCase())), [users.data, text]);
  const open = users.data?.find(({ name }) => name === route.query.show);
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
        ${hasPermission(session, "ManageUsers") && html`<button onClick=${addUser}><${Icon} name="plus" /> New user</button>`}
      </header>
      <${WhenLoaded} loaded=${users}>${(all) => {
        if (!all.length) return html`<${Empty} icon="users" title="No users yet"><p>Create a user for each person and application, so that you can revoke their access separately.</p><//>`;
        if (!shown.length) return html`<${Empty} icon="search" title="No matching users" />`;
        return html`<${VirtualTable} label="Users" columns=${COLUMNS} count=${shown.length} row=${row} keyOf=${(index) => shown[index].name} resetKey=${text} />
          <footer class="foot"><span>${plural(all.length, "user")}</span></footer>`;
      }}<//>
      ${open && html`<${User} key=${open.name} user=${open} session=${session} />`}
    </main>
  `;
}
