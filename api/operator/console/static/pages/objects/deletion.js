// Deletes objects and whole folders, a thousand at a time, with progress.

import { html } from "../../vendor/preact.js";
import { listKeyPages } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { plural } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";
import { SharingPlan, endSharing } from "../../parts/removal.js";
import { BATCH, deleteBatch, useBatches } from "./batches.js";
import { useLoss } from "./losses.js";
import { describeSelection, isSpared, rowOf } from "./selection.js";

// The sharing of a folder ends before its objects are deleted, so that an interruption leaves nothing open.
async function deleteSelection(bucket, chosen, signal, report) {
  async function remove(keys, shared) {
    const refused = await deleteBatch(bucket, keys.map((key) => ({ key })), signal);
    await endSharing(bucket, { keys: shared.filter((key) => !refused.some((one) => one.key === key)) });
    report(keys.length - refused.length, refused);
  }
  const isPartial = chosen.without.size > 0;
  if (!isPartial) await endSharing(bucket, { prefixes: chosen.prefixes });
  for (let at = 0; at < chosen.keys.length; at += BATCH) {
    const keys = chosen.keys.slice(at, at + BATCH);
    await remove(keys, keys);
  }
  for (const prefix of chosen.prefixes) {
    for await (const page of listKeyPages(bucket, prefix, signal)) {
      const keys = page.filter((key) => !isSpared(chosen, key));
      const rows = isPartial ? [...new Set(keys.map((key) => rowOf(prefix, key)))] : [];
      await endSharing(bucket, { prefixes: rows.filter((row) => row.endsWith("/")) });
      await remove(keys, rows.filter((row) => !row.endsWith("/")));
    }
  }
}

// The dialog that deletes the selection `chosen`.
export function Deletion({ bucket, chosen, onDone, onClose }) {
  const loss = useLoss(bucket, chosen.keys[0] ?? chosen.prefixes[0]);
  const batches = useBatches("deleted");
  async function submit() {
    await loss.check();
    const count = await batches.run((signal, report) => deleteSelection(bucket, chosen, signal, report));
    notify(count ? `${plural(count, "object")} deleted.` : "No object was left to delete.");
  }
  return html`
    <${FormDialog} danger title="Delete" action="Delete" disabled=${!loss.facts} onSubmit=${submit} onDone=${onDone} onClose=${onClose}>
      <p>Delete <strong class="break">${describeSelection(bucket, chosen)}</strong>?</p>
      ${loss.notice}
      <${SharingPlan} bucket=${bucket} removal=${chosen} spares=${(key) => isSpared(chosen, key)} />
      ${batches.view}
    <//>
  `;
}
