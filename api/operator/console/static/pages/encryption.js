// The page of named encryption keys.

import { html } from "../vendor/preact.js";
import { ActionButton } from "../parts/action.js";
import { callApi, getter, hasPermission, operatorPath, queryString } from "../parts/api.js";
import { Dialog, openConfirm, openForm } from "../parts/dialog.js";
import { Badge, CopyField, Empty, WhenLoaded, useCurrent } from "../parts/fields.js";
import { FieldError } from "../parts/form.js";
import { fullTime, plural } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { Field, splitList } from "../parts/inputs.js";
import { notify } from "../parts/notices.js";
import { navigate, routeUrl } from "../parts/route.js";
import { VirtualTable } from "../parts/virtual_table.js";

const REFRESH_MS = 5000;
const COLUMNS = [{ name: "Name" }, { name: "State", className: "wide" }, { name: "Objects", className: "number" }, { name: "Version", className: "number" }];

const loadKeys = getter(operatorPath("kms"));
const showAll = () => navigate(["encryption"]);

export const ClusterKeyWarning = () => html`
  <p class="problem"><${Icon} name="alert" /> Encrypted objects cannot be read without the file cluster.key. Each backup contains it, so set up a backup.</p>
`;

const UsersField = ({ users = [] }) => html`
  <${Field} label="Users who may use this key without a policy" name="users" value=${users.join(", ")} placeholder="ann, bob" hint="Enter * for everyone who may read or write the object." />
`;

const addKey = () => openForm({
  title: "New key",
  action: "Create",
  fields: html`<${Field} label="Name" name="name" required maxlength="128" /><${UsersField} /><${ClusterKeyWarning} />`,
  onSubmit: (draft) => callApi("POST", operatorPath("kms"), { name: draft.get("name").trim(), users: splitList(draft.get("users")) }),
  fieldOf: ({ code }) => (code === "NoSuchUser" ? "users" : "name"),
});

function KeyActions({ entry: { name, enabled } }) {
  const path = operatorPath("kms", name);
  const changeUsers = () => openForm({
    title: "Users of the key",
    load: async (signal) => (await getter(path)(signal)).users,
    fields: (users) => html`<${UsersField} users=${users} />`,
    onSubmit: (draft) => callApi("PUT", path, { users: splitList(draft.get("users")) }),
    fieldOf: "users",
  });
  const disable = () => openConfirm({
    title: "Disable the key",
    action: "Disable",
    text: html`Nobody can read or write objects encrypted with <strong>${name}</strong> until you enable it again.`,
    onSubmit: () => callApi("PUT", path, { enabled: false }),
  });
  const remove = () => openForm({
    title: "Remove the key",
    action: "Remove permanently",
    danger: true,
    load: (signal) => getter(path)(signal).then(({ versions, uploads }) => versions + uploads),
    edited: Boolean,
    fields: (uses) => (uses ? html`
      <p>Without <strong>${name}</strong>, ${plural(uses, "object")} can never be read again.</p>
      <${Field} label="Type the name of the key to confirm" name="name" required autocomplete="off" />
    ` : html`<p>No object uses <strong>${name}</strong>.</p>`),
    onSubmit(draft, uses) {
      if (uses && draft.get("name") !== name) throw new FieldError("name", "Objects use this key, so you must type its name.");
      return callApi("DELETE", path + queryString({ in_use: uses ? "true" : undefined }));
    },
    onDone: showAll,
  });
  async function rotate() {
    const { version, warning } = await callApi("POST", `${path}/rotate`);
    notify(`The key was rotated to version ${version}.${warning ? ` ${warning}.` : ""}`);
  }
  return html`
    <footer>
      <${ActionButton} class="secondary" disabled=${!enabled} onRun=${rotate}>Rotate<//>
      ${name !== "default" && html`
        <button class="secondary" onClick=${changeUsers}>Change the users</button>
        ${enabled
          ? html`<button class="secondary" onClick=${disable}>Disable</button>`
          : html`<${ActionButton} class="secondary" onRun=${() => callApi("PUT", path, { enabled: true })}>Enable<//>`}
        <button class="danger" onClick=${remove}>Remove</button>
      `}
    </footer>
  `;
}

function State({ entry: { enabled, problem, outdated } }) {
  if (!enabled) return html`<${Badge} kind="warn">disabled<//>`;
  if (problem) return html`<${Badge} kind="warn">cannot be used<//>`;
  return outdated ? `${plural(outdated, "object")} to be rewrapped` : "enabled";
}

function Key({ entry, mayChange }) {
  const { name, arn, vault, users, versions, uploads, created, rotated } = entry;
  const problem = entry.problem ?? entry.warning;
  const facts = [
    ["State", html`<${State} entry=${entry} />`],
    ["Stored in", vault ? `Vault at ${vault.url}, as ${vault.mount}/${vault.key}` : "the cluster"],
    ["Used by", `${plural(versions, "object")}, ${plural(uploads, "upload")}`],
    ["Users", name === "default" ? "everyone" : users.join(", ") || "root, and users whose policy allows it"],
    ["Created", fullTime(created)],
    ["Rotated", rotated ? fullTime(rotated) : "never"],
  ];
  return html`
    <${Dialog} side title=${name} onClose=${showAll}>
      ${problem && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${problem}</p>`}
      <dl class="facts">${facts.map(([title, value]) => html`<div><dt>${title}</dt><dd>${value}</dd></div>`)}</dl>
      <${CopyField} label="ARN" text=${arn} />
      ${mayChange && html`<${KeyActions} entry=${entry} />`}
    <//>
  `;
}

export function Keys({ route, session }) {
  const found = useCurrent(loadKeys, [], REFRESH_MS);
  const mayChange = hasPermission(session, "ManageNamedKeys");
  const keys = found.data?.keys ?? [];
  const open = keys.find(({ name }) => name === route.query.show);
  const row = (index) => {
    const entry = keys[index];
    return html`
      <td><a class="main name" href=${routeUrl(["encryption"], { show: entry.name })}><${Icon} name="key" /><span>${entry.name}</span></a></td>
      <td class="wide"><${State} entry=${entry} /></td>
      <td class="number">${entry.versions.toLocaleString()}</td>
      <td class="number">${entry.version}</td>
    `;
  };
  return html`
    <main class="full">
      <header class="title">
        <h1>Encryption</h1>
        ${mayChange && html`<button onClick=${addKey}><${Icon} name="plus" /> New key</button>`}
      </header>
      <${WhenLoaded} loaded=${found}>${({ unreadable }) => html`
        ${Object.entries(unreadable).map(([name, count]) => html`
          <p class="problem"><${Icon} name="alert" /> ${plural(count, "object")} cannot be read, because the key ${name} was removed.</p>
        `)}
        ${keys.length ? html`
          <${VirtualTable} label="Keys" columns=${COLUMNS} count=${keys.length} row=${row} keyOf=${(index) => keys[index].name} />
          <footer class="foot"><span>${plural(keys.length, "key")}</span></footer>
        ` : html`<${Empty} icon="key" title="No keys yet"><p>Turn on encryption in the settings of a bucket. With a named key, you also control who can decrypt the objects.</p><//>`}
      `}<//>
      ${open && html`<${Key} key=${open.name} entry=${open} mayChange=${mayChange} />`}
    </main>
  `;
}

// Describes the encryption of an object, or the default encryption of a bucket.
export const describeEncryption = ({ mode, key }) => (mode === "SSE-KMS" ? `${mode}, with the key ${key || "default"}` : mode);
