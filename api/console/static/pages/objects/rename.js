// Renames an object or a folder. S3 has no such operation, so each object is copied and then deleted. The copy is made
// only where no object is, and the original is deleted only if it is still what was copied.

import { html, useRef, useState } from "../../vendor/preact.js";
import { bucketPath, call, copyHeaders, keysBelow, objectPath, query, readable } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { Problems } from "../../parts/fields.js";
import { lastName, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";

const PARALLEL = 4;
const PROBLEMS_MAX = 100; // then the others will hardly fare better

async function move(bucket, from, to) {
  const about = await readable(bucket, from);
  const same = { "if-match": `"${about.etag}"` };
  const headers = { ...copyHeaders(about), "x-copy-source-if-match": same["if-match"], "if-none-match": "*" };
  await call("PUT", objectPath(bucket, to), undefined, { headers }).catch((error) => {
    if (error.status !== 412) throw error;
    throw new Error(error.message.includes("If-None-Match") ? "Another object has the new name." : "It has just been changed.");
  });
  await call("DELETE", objectPath(bucket, from), undefined, { headers: same }).catch((error) => {
    throw new Error(`It is copied to the new name, but the original may remain. ${error.status === 412 ? "It has just been changed." : error.message}`);
  });
}

// Returns the objects that were not moved, each with a message.
async function moveFolder(bucket, from, to, signal, onMoved) {
  const problems = [];
  const goesOn = () => !signal.aborted && problems.length < PROBLEMS_MAX;
  for await (const keys of keysBelow(bucket, from, signal)) {
    const work = async () => {
      while (keys.length && goesOn()) {
        const key = keys.shift();
        const rest = key.slice(from.length);
        await move(bucket, key, to + rest).then(onMoved, ({ message }) => problems.push({ key: rest || lastName(from), message }));
      }
    };
    await Promise.all(Array.from({ length: PARALLEL }, work));
    if (!goesOn()) break;
  }
  return problems;
}

const hasObjects = async (bucket, prefix) => (await call("GET", bucketPath(bucket, `/objects${query({ prefix, limit: 1 })}`))).objects.length > 0;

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
    if (!isFolder) return move(bucket, from, to).then(() => []);
    if (to.startsWith(from)) throw new Error("A folder cannot be moved into itself.");
    const isKnown = merged === to;
    setMerged(to);
    if (!isKnown && await hasObjects(bucket, to)) throw new Error("A folder has this name already. You can merge the two; no object is replaced.");
    let moved = 0;
    return moveFolder(bucket, from, to, aborter.current.signal, () => setState({ busy: true, moved: (moved += 1) }));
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
        <p class="soft">A name with a slash moves it into a folder. Metadata, tags, storage class and encryption are kept; the date and an ACL are not.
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
