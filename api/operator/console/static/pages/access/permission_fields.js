// The form fields that give a user or a key permissions on buckets and folders.

import { html, useState } from "../../vendor/preact.js";
import { FieldError } from "../../parts/form.js";
import { Checkboxes, Field, Radios, Switch } from "../../parts/inputs.js";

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
const NEW_ROW = { resource: "", actions: ["read", "list"] };

const isPartialName = (resource) => resource.includes("/") && !resource.endsWith("/");

// Returns { grants } from the form, or {} if the form does not select specific buckets. A name means a folder, unless the
// user asks for partial names.
export function grantsOf(draft) {
  if (["all", "none"].includes(draft.get("kind"))) return {};
  const partial = draft.has("partial_name") ? { partial_name: true } : {};
  const asFolder = (resource) => (isPartialName(resource) && !partial.partial_name ? `${resource}/` : resource);
  const grants = [];
  for (let row = 0; draft.has(`resource-${row}`); row += 1) {
    const [resource, actions] = [draft.get(`resource-${row}`), draft.getAll(`permissions-${row}`)];
    if (!resource.trim()) continue;
    if (!actions.length) throw new FieldError(`permissions-${row}`, "Choose at least one action.");
    grants.push({ buckets: [resource.includes("/") ? asFolder(resource.trimStart()) : resource.trim()], rights: actions });
  }
  return { grants, ...partial };
}

// One row for each bucket or folder. `grants` are the existing ones. With `required`, the first row cannot be left empty.
export function GrantFields({ grants = [], required }) {
  const [initial] = useState(() => grants.flatMap((grant) => grant.buckets.map((resource) => ({ resource, actions: grant.rights }))));
  const [typed, setTyped] = useState(initial.length ? initial.map(({ resource }) => resource) : [""]);
  return html`
    ${typed.map((_, row) => initial[row] ?? NEW_ROW).map(({ resource, actions }, row) => html`
      <${Field} label="Bucket or folder" name=${`resource-${row}`} value=${resource} required=${required && row === 0} placeholder="photos, or documents/2026/"
        onInput=${({ target }) => setTyped(typed.with(row, target.value))} />
      <${Checkboxes} legend="Allowed actions" name=${`permissions-${row}`} values=${actions} options=${PERMISSIONS} />
    `)}
    ${typed.some(isPartialName) && html`
      <${Switch} name="partial_name" checked=${initial.some(({ resource }) => isPartialName(resource))}>Include all keys that begin with a name that has no trailing slash<//>
    `}
    <button type="button" class="link" onClick=${() => setTyped([...typed, ""])}>Add a bucket or folder</button>
  `;
}

// The choice between selected permissions and the alternatives with the texts `all` and `none`.
export function PermissionFields({ all, none, initial }) {
  const [kind, setKind] = useState(initial);
  const options = [["all", all], ["some", "Selected actions in selected buckets"], ["none", none]].filter(([, text]) => text);
  return html`
    <${Radios} legend="Permissions" name="kind" value=${initial} options=${options} onChange=${setKind} />
    ${kind === "some" && html`<${GrantFields} required />`}
  `;
}
