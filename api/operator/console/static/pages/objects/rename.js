// Renames an object or a folder by transactions, which are atomic and move no content. No object is replaced.

import { html, useRef, useState } from "../../vendor/preact.js";
import { call, keysBelow } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { Problems } from "../../parts/fields.js";
import { lastName, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";

const OPERATIONS_MAX = 100; // of a transaction
const PROBLEMS_MAX = 100; // then the others will hardly fare better

// Renames all keys or none: `to` takes the place of `from` at their beginning.
async function move(bucket, keys, from, to) {
  const operations = keys.map((key) => ({ op: "rename", bucket, key: to + key.slice(from.length), source: { key }, if_none_match: "*" }));
  await call("POST", "/rest/_trilith/transactions", { operations }).catch((error) => {
    const reason = error.status === 412 ? "another object has the new name." : error.message.replace(/^Operation \d+ \(.*?['"]\): /, "");
    throw Object.assign(error, { message: reason[0].toUpperCase() + reason.slice(1) });
  });
}

// Returns the objects that were not moved, each with a message.
async function moveFolder(bucket, from, to, signal, onMoved) {
  const problems = [];
  const goesOn = () => !signal.aborted && problems.length < PROBLEMS_MAX;
  for await (const keys of keysBelow(bucket, from, signal)) {
    let count = OPERATIONS_MAX;
    while (keys.length && goesOn()) {
      try {
        await move(bucket, keys.slice(0, count), from, to);
        onMoved(keys.splice(0, count).length);
        count = OPERATIONS_MAX;
      } catch (error) {
        if (error.operation === undefined || error.status >= 500) throw error;
        if (error.code === "TransactionTooLarge") count = error.operation;
        else problems.push({ key: keys.splice(error.operation, 1)[0].slice(from.length) || lastName(from), message: error.message });
      }
    }
    if (!goesOn()) break;
  }
  return problems;
}

async function hasObjects(bucket, prefix) {
  for await (const keys of keysBelow(bucket, prefix)) if (keys.length) return true;
  return false;
}

// `from`: the key of an object, or of a folder with its slash. `onDone` is called when anything may have changed.
export function Rename({ bucket, from, versioned, onDone, onRenamed, onClose }) {
  const [state, setState] = useState({});
  const [merged, setMerged] = useState(null); // the existing folder of which the dialog has warned
  const aborter = useRef(new AbortController());
  const isFolder = from.endsWith("/");
  const folder = from.slice(0, from.length - lastName(from).length);
  const [typed, setTyped] = useState(lastName(from).replace(/\/$/, ""));
  const name = typed.replace(/^\/+|\/+$/g, "");
  const to = folder + name + (isFolder ? "/" : "");

  async function rename() {
    if (name.split("/").some((part) => ["", ".", ".."].includes(part))) throw new Error("A name cannot be empty, . or .. between slashes.");
    if (!isFolder) return move(bucket, [from], from, to).then(() => []);
    if (to.startsWith(from)) throw new Error("A folder cannot be moved into itself.");
    const isKnown = merged === to;
    setMerged(to);
    if (!isKnown && await hasObjects(bucket, to)) throw new Error("A folder has this name already. You can merge the two; no object is replaced.");
    let moved = 0;
    return moveFolder(bucket, from, to, aborter.current.signal, (count) => setState({ busy: true, moved: (moved += count) }));
  }
  async function submit(event) {
    event.preventDefault();
    setState({ busy: true, moved: 0 });
    const outcome = await rename().then((problems) => ({ problems }), (error) => ({ error: error.message }));
    onDone();
    if (aborter.current.signal.aborted && isFolder) return notify(`Stopped. Some objects may be in ${name} already.`, "bad");
    if (outcome.error || outcome.problems.length) return setState(outcome);
    notify(`${lastName(from)} is renamed to ${name}.`);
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
        <p class="soft">A name with a slash moves it into a folder. Only the name and the date change.
          ${versioned && " Former versions and their locks stay under the old name."}</p>
        ${busy && isFolder && html`<progress aria-label="Renaming" /><p role="status">${plural(moved, "object")} renamed</p>`}
        ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${error}</p>`}
        ${problems && html`<${Problems} title=${`${problems.length < PROBLEMS_MAX ? "" : "At least "}${plural(problems.length, "object is", "objects are")} still in the old folder:`} items=${problems} />`}
        <footer>
          <button type="button" class="secondary" onClick=${close}>${busy ? "Stop" : "Cancel"}</button>
          <button type="submit" disabled=${busy || to === from}>${merged === to && !busy ? "Merge" : "Rename"}</button>
        </footer>
      </form>
    <//>
  `;
}
