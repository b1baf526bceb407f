// The form field that limits a rule or a job to a folder. Its value is an S3 prefix, which matches the folder's siblings
// only if the user asks for that, as in trilith/_protocol/folder_names.py.

import { html, useState } from "../vendor/preact.js";

const isFolder = (name) => name === "" || name.endsWith("/");
const prefixOf = (name, isPartial) => (isPartial || isFolder(name) ? name : `${name}/`);

// Returns the words after "objects" that say what an S3 prefix selects.
export const describePrefix = (prefix) => (isFolder(prefix) ? `in ${prefix}` : `whose keys begin with ${prefix}`);

// Returns the conditions of a lifecycle or replication rule, whichever of S3's three forms it has.
export function scopeOf(rule) {
  const { Prefix = "", Tag, Tags = Tag ? [Tag] : undefined, ObjectSizeGreaterThan, ObjectSizeLessThan } = rule.Filter?.And ?? rule.Filter ?? rule;
  return { Prefix, Tags, ObjectSizeGreaterThan, ObjectSizeLessThan };
}

// Returns a lifecycle or replication rule with another prefix, and with its other conditions.
export function withPrefix(rule, Prefix) {
  const { Prefix: before, ...others } = scopeOf(rule);
  if (Prefix === before) return rule;
  if ("Prefix" in rule) return { ...rule, Prefix };
  return { ...rule, Filter: Object.values(others).some((one) => one !== undefined) ? { And: { Prefix, ...others } } : { Prefix } };
}

// The form gets the prefix as its field `prefix`. `onChange` receives each new prefix.
export function FolderField({ initial = "", onChange = () => {} }) {
  const [name, setName] = useState(initial);
  const [isPartial, setPartial] = useState(!isFolder(initial));
  const change = (newName, newIsPartial) => {
    setName(newName);
    setPartial(newIsPartial);
    onChange(prefixOf(newName, newIsPartial));
  };
  return html`
    <label>Only this folder<input value=${name} placeholder="The whole bucket" onInput=${(event) => change(event.target.value, isPartial)} /></label>
    ${!isFolder(name) && html`<label><input type="checkbox" role="switch" checked=${isPartial} onChange=${(event) => change(name, event.target.checked)} /> Include all keys that begin with this name</label>`}
    <input type="hidden" name="prefix" value=${prefixOf(name, isPartial)} />
  `;
}
