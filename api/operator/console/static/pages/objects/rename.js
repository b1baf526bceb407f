// Renames an object or a folder with transactions, which are atomic and copy no data. A rename never overwrites an
// object.

import { html, useRef, useState } from "../../vendor/preact.js";
import { callApi, listKeyPages } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { ObjectErrors } from "../../parts/fields.js";
import { baseName, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";
import { SharingPlan, endSharing } from "../../parts/removal.js";

const OPERATIONS_MAX = 100; // the maximum number of operations in one transaction
const PROBLEMS_MAX = 100; // stop after this many failures, because the rest will probably fail too

// Atomically renames `keys`, replacing their prefix `from` with `to`.
async function move(bucket, keys, from, to) {
  const operations = keys.map((key) => ({ op: "rename", bucket, key: to + key.slice(from.length), source: { key }, if_none_match: "*" }));
  await callApi("POST", "/rest/_trilith/transactions", { operations }).catch((error) => {
    const reason = error.status === 412 ? "an object with the new name already exists." : error.message.replace(/^Operation \d+ \(.*?['"]\): /, "");
    throw Object.assign(error, { message: reason[0].toUpperCase() + reason.slice(1) });
  });
}

// Renames all objects in a folder. Returns the objects that could not be renamed, each with an error message.
async function moveFolder(bucket, from, to, signal, onMoved) {
  const problems = [];
  const shouldContinue = () => !signal.aborted && problems.length < PROBLEMS_MAX;
  for await (const keys of listKeyPages(bucket, from, signal)) {
    let count = OPERATIONS_MAX;
    while (keys.length && shouldContinue()) {
      try {
        await move(bucket, keys.slice(0, count), from, to);
        onMoved(keys.splice(0, count).length);
        count = OPERATIONS_MAX;
      } catch (error) {
        if (error.operation === undefined || error.status >= 500) throw error;
        if (error.code === "TransactionTooLarge") count = error.operation;
        else problems.push({ key: keys.splice(error.operation, 1)[0].slice(from.length) || baseName(from), message: error.message });
      }
    }
    if (!shouldContinue()) break;
  }
  return problems;
}

async function hasObjects(bucket, prefix) {
  for await (const keys of listKeyPages(bucket, prefix)) if (keys.length) return true;
  return false;
}

// The rename dialog. `from` is an object key, or a folder with its trailing slash. `onDone` is called whenever objects
// may have changed.
export function Rename({ bucket, from, versioned, onDone, onRenamed, onClose }) {
  const [state, setState] = useState({});
  const [merged, setMerged] = useState(null); // the existing destination folder that the user was warned about
  const aborter = useRef(new AbortController());
  const isFolder = from.endsWith("/");
  const folder = from.slice(0, from.length - baseName(from).length);
  const [typed, setTyped] = useState(baseName(from).replace(/\/$/, ""));
  const name = typed.replace(/^\/+|\/+$/g, "");
  const to = folder + name + (isFolder ? "/" : "");
  const isApart = !to.startsWith(from) && !from.startsWith(to);
  const removal = isFolder ? { prefixes: [from], to_prefix: isApart ? to : undefined } : { keys: [from] };

  async function rename() {
    if (name.split("/").some((part) => ["", ".", ".."].includes(part))) throw new Error("Each part of the name between slashes must be non-empty, and cannot be . or ..");
    if (!isFolder) return move(bucket, [from], from, to).then(() => endSharing(bucket, removal)).then(() => []);
    if (to.startsWith(from)) throw new Error("A folder cannot be moved into itself.");
    const isKnown = merged === to;
    setMerged(to);
    if (!isKnown && await hasObjects(bucket, to)) throw new Error("A folder with this name already exists. You can merge the two folders. No object will be overwritten.");
    await endSharing(bucket, removal);
    let moved = 0;
    return moveFolder(bucket, from, to, aborter.current.signal, (count) => setState({ busy: true, moved: (moved += count) }));
  }
  async function submit(event) {
    event.preventDefault();
    setState({ busy: true, moved: 0 });
    const outcome = await rename().then((problems) => ({ problems }), (error) => ({ error: error.message }));
    onDone();
    if (aborter.current.signal.aborted && isFolder) return notify(`Stopped. Some objects may already have moved to ${name}.`, "bad");
    if (outcome.error || outcome.problems.length) return setState(outcome);
    notify(`${baseName(from)} was renamed to ${name}.`);
    onClose();
    return onRenamed?.(to);
  }
  const close = () => {
    aborter.current.abort();
    onClose();
  };
  const { busy, moved, error, problems } = state;
  return html`
    <${Dialog} title="Rename" onClose=${close}>
      <form onSubmit=${submit}>
        <label>New name<input required value=${typed} disabled=${busy} spellcheck="false" autocapitalize="off" autofocus onInput=${(event) => setTyped(event.target.value)} /></label>
        <p class="muted">Use a slash in the name to move into a subfolder. Only the name and the modification time change.
          ${versioned && " Previous versions and their locks stay under the old name."}</p>
        ${!busy && to !== from && html`<${SharingPlan} bucket=${bucket} removal=${removal} />`}
        ${busy && isFolder && html`<progress aria-label="Renaming" /><p role="status">${plural(moved, "object")} renamed</p>`}
        ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${error}</p>`}
        ${problems && html`<${ObjectErrors} title=${`${problems.length < PROBLEMS_MAX ? "" : "At least "}${plural(problems.length, "object is", "objects are")} still in the old folder:`} items=${problems} />`}
        <footer>
          <button type="button" class="secondary" onClick=${close}>${busy ? "Stop" : "Cancel"}</button>
          <button type="submit" disabled=${busy || to === from}>${merged === to && !busy ? "Merge" : "Rename"}</button>
        </footer>
      </form>
    <//>
  `;
}
