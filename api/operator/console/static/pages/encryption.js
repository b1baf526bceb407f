// The page of named encryption keys, and the encryption section of a bucket's settings.

import { html, useState } from "../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../parts/dialog.js";
import { Badge, CopyField, Empty, WhenLoaded, useLoaded } from "../parts/fields.js";
import { fullTime, plural } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { notify, notifyError } from "../parts/notices.js";
import { navigate, routeUrl } from "../parts/route.js";
import { VirtualTable } from "../parts/virtual_table.js";

const REFRESH_MS = 5000;
const COLUMNS = [{ name: "Name" }, { name: "State", className: "wide" }, { name: "Objects", className: "number" }, { name: "Version", className: "number" }];

const keyPath = (name, rest = "") => `/operator/kms/${encodeURIComponent(name)}${rest}`;
const usersFromForm = (form) => form.get("users").split(/[\s,]+/).filter(Boolean);

const ClusterKeyWarning = () => html`
  <p class="problem"><${Icon} name="alert" /> Encrypted objects cannot be read without the file cluster.key. Each backup contains it, so set up a backup.</p>
`;

const UsersField = ({ users = [] }) => html`
  <label>Users who may use this key without a policy
    <input name="users" defaultValue=${users.join(", ")} placeholder="ann, bob" spellcheck="false" autocapitalize="off" />
    <small>Enter * for everyone who may read or write the object.</small>
  </label>
`;

function State({ entry: { enabled, problem, outdated } }) {
  if (!enabled) return html`<${Badge} kind="warn">disabled<//>`;
  if (problem) return html`<${Badge} kind="warn">cannot be used<//>`;
  return outdated ? `${plural(outdated, "object")} to be rewrapped` : "enabled";
}

function Key({ entry, onChange, onClose }) {
  const { name, arn, enabled, vault, users, versions, uploads, created, rotated } = entry;
  const problem = entry.problem ?? entry.warning;
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  const change = (body) => callApi("PUT", keyPath(name), body).then(onChange);
  const uses = versions + uploads;
  async function rotate() {
    const { version, warning } = await callApi("POST", keyPath(name, "/rotate"));
    notify(`The key was rotated to version ${version}.${warning ? ` ${warning}.` : ""}`);
    onChange();
  }
  async function remove(form) {
    if (uses && form.get("name") !== name) throw new Error("The name that you typed does not match the key's name.");
    await callApi("DELETE", keyPath(name, queryString({ in_use: uses ? "true" : undefined })));
    onChange();
    onClose();
  }
  const facts = [
    ["State", html`<${State} entry=${entry} />`],
    ["Stored in", vault ? `Vault at ${vault.url}, as ${vault.mount}/${vault.key}` : "the cluster"],
    ["Used by", `${plural(versions, "object")}, ${plural(uploads, "upload")}`],
    ["Users", name === "default" ? "everyone" : users.join(", ") || "root, and users whose policy allows it"],
    ["Created", fullTime(created)],
    ["Rotated", rotated ? fullTime(rotated) : "never"],
  ];
  return html`
    <${Dialog} side title=${name} onClose=${onClose}>
      ${problem && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${problem}</p>`}
      <dl class="facts">${facts.map(([title, value]) => html`<div><dt>${title}</dt><dd>${value}</dd></div>`)}</dl>
      <${CopyField} label="ARN" text=${arn} />
      <footer>
        <button class="secondary" disabled=${!enabled} onClick=${() => rotate().catch(notifyError)}>Rotate</button>
        ${name !== "default" && html`
          <button class="secondary" onClick=${() => setDialog("users")}>Change the users</button>
          <button class="secondary" onClick=${() => (enabled ? setDialog("disable") : change({ enabled: true }).catch(notifyError))}>${enabled ? "Disable" : "Enable"}</button>
          <button class="danger" onClick=${() => setDialog("remove")}>Remove</button>
        `}
      </footer>
      ${dialog === "users" && html`
        <${FormDialog} title="Users of the key" action="Save" onSubmit=${(form) => change({ users: usersFromForm(form) })} onClose=${close}><${UsersField} users=${users} /><//>
      `}
      ${dialog === "disable" && html`
        <${Confirm} title="Disable the key" action="Disable" onSubmit=${() => change({ enabled: false })} onClose=${close}>Nobody can read or write objects encrypted with <strong>${name}</strong> until you enable it again.<//>
      `}
      ${dialog === "remove" && html`
        <${FormDialog} danger title="Remove the key" action="Remove permanently" onSubmit=${remove} onClose=${close}>
          ${uses ? html`
            <p>Without <strong>${name}</strong>, ${plural(uses, "object")} can never be read again.</p>
            <label>Type the name of the key to confirm <input name="name" required autocomplete="off" spellcheck="false" autocapitalize="off" /></label>
          ` : html`<p>No object uses <strong>${name}</strong>.</p>`}
        <//>
      `}
    <//>
  `;
}

export function Keys({ route }) {
  const found = useLoaded((signal) => callApi("GET", "/operator/kms", undefined, { signal }), [], REFRESH_MS);
  const [isAdding, setAdding] = useState(false);
  const keys = found.data?.keys ?? [];
  const open = keys.find(({ name }) => name === route.query.show);
  const add = (form) => callApi("POST", "/operator/kms", { name: form.get("name").trim(), users: usersFromForm(form) }).then(found.reload);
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
        <button onClick=${() => setAdding(true)}><${Icon} name="plus" /> New key</button>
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
      ${isAdding && html`
        <${FormDialog} title="New key" action="Create" onSubmit=${add} onClose=${() => setAdding(false)}>
          <label>Name<input name="name" required maxlength="128" autocapitalize="off" spellcheck="false" autofocus /></label>
          <${UsersField} />
          <${ClusterKeyWarning} />
        <//>
      `}
      ${open && html`<${Key} key=${open.name} entry=${open} onChange=${found.reload} onClose=${() => navigate(["encryption"])} />`}
    </main>
  `;
}

// Describes the encryption of an object, or the default encryption of a bucket.
export const describeEncryption = ({ mode, key }) => (mode === "SSE-KMS" ? `${mode}, with the key ${key || "default"}` : mode);

export function BucketEncryption({ bucket }) {
  const path = bucketPath(bucket, "/encryption");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function save(form) {
    const key = form.get("key").trim();
    const mode = form.get("on") ? (key ? "SSE-KMS" : "SSE-S3") : null;
    await callApi("PUT", path, { ...found.data, mode, key: mode === "SSE-KMS" ? key : null });
    if (mode && form.get("existing")) await callApi("PUT", `${path}/existing`);
    notify("The encryption settings are saved.");
    found.reload();
  }
  return html`
    <section class="card">
      <h2>Encryption</h2>
      <${WhenLoaded} loaded=${found}>${(current) => html`
        <div class="inline">
          <span>${current.mode ? `New objects are encrypted: ${describeEncryption(current)}.` : "Off. An object is encrypted only if the client requests it."}</span>
          <button class="secondary" onClick=${() => setEditing(true)}>${current.mode ? "Change the encryption" : "Turn on encryption"}</button>
        </div>
        ${isEditing && html`
          <${FormDialog} title="Encryption" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
            <label><input type="checkbox" name="on" role="switch" defaultChecked /> Encrypt new objects</label>
            <label>Named key
              <input name="key" defaultValue=${current.mode === "SSE-KMS" ? current.key || "default" : ""} spellcheck="false" autocapitalize="off" />
              <small>Leave it empty for the default key.</small>
            </label>
            <label><input type="checkbox" name="existing" /> Also encrypt the existing objects, in the background
              <small>Their ETags stay readable. Their unencrypted content remains in earlier backups and in freed blocks of the disks.</small>
            </label>
            <${ClusterKeyWarning} />
          <//>
        `}
      `}<//>
    </section>
  `;
}
