// Renames an object or a folder with transactions, which are atomic and copy no data. A rename never overwrites an
// object.

import { html, useState } from "../../vendor/preact.js";
import { callApi, listKeyPages } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { FieldError } from "../../parts/form.js";
import { baseName } from "../../parts/format.js";
import { Field } from "../../parts/inputs.js";
import { notify } from "../../parts/notices.js";
import { SharingPlan, endSharing } from "../../parts/removal.js";
import { useBatches } from "./batches.js";
import { useLoss } from "./losses.js";

const OPERATIONS_MAX = 100; // the maximum number of operations in one transaction

const trimSlashes = (text) => text.replace(/^\/+|\/+$/g, "");

// Returns the text of the field `name` without its outer slashes. Throws if it cannot be a path within a folder.
export function checkName(text) {
  if (trimSlashes(text).split("/").some((part) => ["", ".", ".."].includes(part))) {
    throw new FieldError("name", "Each part of the name between slashes must be non-empty, and cannot be . or ..");
  }
  return trimSlashes(text);
}

// Atomically renames `keys`, replacing their prefix `from` with `to`.
async function move(bucket, keys, from, to) {
  const operations = keys.map((key) => ({ op: "rename", bucket, key: to + key.slice(from.length), source: { key }, if_none_match: "*" }));
  await callApi("POST", "/rest/_trilith/transactions", { operations }).catch((error) => {
    const reason = error.status === 412 ? "an object with the new name already exists." : error.message.replace(/^Operation \d+ \(.*?['"]\): /, "");
    throw Object.assign(error, { message: reason[0].toUpperCase() + reason.slice(1) });
  });
}

// Renames all objects in a folder, and reports those that could not be renamed.
async function moveFolder(bucket, from, to, signal, report) {
  for await (const keys of listKeyPages(bucket, from, signal)) {
    let count = OPERATIONS_MAX;
    while (keys.length) {
      const error = await move(bucket, keys.slice(0, count), from, to).catch((failure) => failure);
      if (error && (error.operation === undefined || error.status >= 500)) throw error;
      if (!error) report(keys.splice(0, count).length);
      else if (error.code !== "TransactionTooLarge") report(0, [{ key: keys.splice(error.operation, 1)[0].slice(from.length) || baseName(from), message: error.message }]);
      count = error?.code === "TransactionTooLarge" ? error.operation : OPERATIONS_MAX;
    }
  }
}

async function hasObjects(bucket, prefix) {
  for await (const keys of listKeyPages(bucket, prefix)) if (keys.length) return true;
  return false;
}

// The rename dialog. `from` is an object key, or a folder with its trailing slash.
export function Rename({ bucket, from, onDone, onClose }) {
  const [merged, setMerged] = useState(null); // the destination folder that the user knows to exist
  const [typed, setTyped] = useState(trimSlashes(baseName(from)));
  const batches = useBatches("renamed");
  const { facts, check } = useLoss(bucket, from);
  const isFolder = from.endsWith("/");
  const to = from.slice(0, from.length - baseName(from).length) + trimSlashes(typed) + (isFolder ? "/" : "");
  const isApart = !to.startsWith(from) && !from.startsWith(to);
  const removal = isFolder ? { prefixes: [from], to_prefix: isApart ? to : undefined } : { keys: [from] };

  async function renameFolder() {
    if (to.startsWith(from)) throw new FieldError("name", "A folder cannot be moved into itself.");
    if (merged !== to && await hasObjects(bucket, to)) {
      setMerged(to);
      throw new FieldError("name", "A folder with this name already exists. You can merge the two folders. No object will be overwritten.");
    }
    await endSharing(bucket, removal);
    await batches.run((signal, report) => moveFolder(bucket, from, to, signal, report));
  }
  async function submit() {
    const name = checkName(typed);
    await check();
    await (isFolder ? renameFolder() : move(bucket, [from], from, to).then(() => endSharing(bucket, removal)));
    notify(`${baseName(from)} was renamed to ${name}.`);
  }
  return html`
    <${FormDialog} title="Rename" action=${merged === to ? "Merge" : "Rename"} disabled=${to === from || !facts} fieldOf="name" onSubmit=${submit} onDone=${onDone} onClose=${onClose}>
      <${Field} label="New name" name="name" required value=${trimSlashes(baseName(from))} onInput=${(event) => setTyped(event.target.value)}
        hint="Use a slash in the name to move into a subfolder. Only the name and the modification time change." />
      ${facts?.versioning === "enabled" && html`<p class="muted">Previous versions and their locks stay under the old name.</p>`}
      ${facts?.versioning === "suspended" && html`<p class="muted">Versioning is suspended, so previous versions from a time without versioning are deleted, under both names. The others stay.</p>`}
      ${to !== from && html`<${SharingPlan} bucket=${bucket} removal=${removal} />`}
      ${batches.view}
    <//>
  `;
}
