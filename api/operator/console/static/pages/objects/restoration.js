// Restores deleted objects and earlier versions. A restore never destroys content without a question.

import { html } from "../../vendor/preact.js";
import { offersOf } from "../../parts/allowed_pages.js";
import { bucketPath, callApi, copyHeaders, getReadableMetadata, objectPath, queryString } from "../../parts/api.js";
import { FormDialog, openConfirm } from "../../parts/dialog.js";
import { Plan } from "../../parts/form.js";
import { fullTime, plural } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";
import { BATCH, deleteBatch, refusalOf, useBatches } from "./batches.js";
import { findReplacedVersion } from "./losses.js";
import { describeSelection, isSpared } from "./selection.js";

const PLAN_PAGES_MAX = 20;

async function copyVersion(bucket, { key, version_id: version }, condition) {
  const headers = { ...copyHeaders(await getReadableMetadata(bucket, key, version)), "x-copy-source-version": version, ...condition };
  await callApi("PUT", objectPath(bucket, key), undefined, { headers });
}

// Makes an earlier version the current one, by copying it.
export async function restoreVersion(bucket, entry) {
  const restore = () => copyVersion(bucket, entry).then(() => notify(`The version of ${fullTime(entry.created)} was restored.`));
  const replaced = await findReplacedVersion(bucket, entry);
  if (!replaced) return restore();
  const text = `Versioning is suspended, so restoring permanently deletes the ${replaced.latest ? "current " : ""}version of ${fullTime(replaced.created)}. To keep it, first turn versioning on in the bucket's settings.`;
  return openConfirm({ title: "Restore a version", action: "Restore and delete", text, onSubmit: restore });
}

// Yields the deleted objects of a selection, in arrays of { version, markers }.
async function* findDeleted(bucket, chosen, signal) {
  const load = (prefix, cursor) => callApi("GET", bucketPath(bucket, `/deleted${queryString({ prefix, cursor })}`), undefined, { signal });
  for (const key of chosen.keys) yield (await load(key)).objects.filter(({ version }) => version.key === key);
  for (const prefix of chosen.prefixes) {
    let page = {};
    do {
      page = await load(prefix, page.cursor);
      yield page.objects.filter(({ version }) => !isSpared(chosen, version.key));
    } while (page.cursor);
  }
}

// Returns { count, first, last, isPartial } for the deleted objects in the selected folders. `first` and `last` are the
// times of their deletion.
async function planRestore(bucket, chosen, signal) {
  const times = [];
  let pages = 0;
  for await (const objects of findDeleted(bucket, { ...chosen, keys: [] }, signal)) {
    times.push(...objects.map(({ markers }) => markers[0].created));
    if ((pages += 1) === PLAN_PAGES_MAX) break;
  }
  times.sort();
  return { count: times.length, first: times[0], last: times.at(-1), isPartial: pages === PLAN_PAGES_MAX };
}

function describePlan({ count, first, last, isPartial }) {
  if (!count) return !isPartial && html`<p>The selected folders have no deleted objects.</p>`;
  const when = fullTime(first) === fullTime(last) ? `on ${fullTime(last)}` : `between ${fullTime(first)} and ${fullTime(last)}`;
  return html`<p>${isPartial && "At least "}${plural(count, "object")} in there ${count === 1 ? "was" : "were"} deleted ${when}.</p>`;
}

async function restoreByCopy(bucket, version) {
  if (await findReplacedVersion(bucket, version)) throw new Error("Versioning is suspended, so restoring would delete another version. Open the object to decide.");
  await copyVersion(bucket, version, { "if-none-match": "*" }).catch((error) => {
    throw error.status === 412 ? new Error("A new object has this name.") : error;
  });
}

// Deleting its delete markers brings an object back as it was. A copy is the way for a user who may not do that, and for
// a marker with the id `null`, because a new upload could have taken that id by now.
async function restoreSelection(bucket, chosen, signal, report) {
  const mayDeleteMarkers = (await offersOf(bucket, chosen.keys[0] ?? chosen.prefixes[0])(signal)).actions.includes("delete_versions");
  for await (const objects of findDeleted(bucket, chosen, signal)) {
    const { true: unmarked = [], false: copied = [] } = Object.groupBy(objects, ({ markers }) => mayDeleteMarkers && markers.every((one) => one.version_id !== "null"));
    const markers = unmarked.flatMap((one) => one.markers);
    const refused = new Set();
    for (let at = 0; at < markers.length; at += BATCH) {
      for (const { key } of await deleteBatch(bucket, markers.slice(at, at + BATCH), signal)) refused.add(key);
    }
    report(unmarked.length - refused.size);
    for (const { version } of [...copied, ...unmarked.filter((one) => refused.has(one.version.key))]) {
      await restoreByCopy(bucket, version).then(() => report(1), (error) => report(0, [refusalOf(version.key, error)]));
    }
  }
}

// The dialog that restores the deleted objects of the selection `chosen`.
export function Restoration({ bucket, chosen, onDone, onClose }) {
  const batches = useBatches("restored");
  async function submit() {
    const count = await batches.run((signal, report) => restoreSelection(bucket, chosen, signal, report));
    notify(count ? `${plural(count, "object")} restored.` : "No deleted object was left to restore.");
  }
  return html`
    <${FormDialog} title="Restore" action="Restore" onSubmit=${submit} onDone=${onDone} onClose=${onClose}>
      <p>Restore <strong class="break">${describeSelection(bucket, chosen)}</strong>? Each deleted object gets its last version back. Existing objects do not change.</p>
      ${chosen.prefixes.length > 0 && html`<${Plan} load=${(_, signal) => planRestore(bucket, chosen, signal)}>${describePlan}<//>`}
      ${batches.view}
    <//>
  `;
}
