// Deletes objects and whole folders, a thousand at a time, with progress.

import { html, useRef, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, listKeyPages, s3Path } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { useLoaded } from "../../parts/fields.js";
import { baseName, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify } from "../../parts/notices.js";
import { SharingPlan, endSharing } from "../../parts/removal.js";

const BATCH = 1000;

async function deleteKeys(bucket, keys, signal) {
  const objects = { Quiet: true, Object: keys.map((Key) => ({ Key })) };
  const answer = await callApi("POST", s3Path(bucket, "", "delete"), objects, { signal });
  return answer?.Error ?? [];
}

async function* batches(bucket, { keys, prefixes }, signal) {
  for (let at = 0; at < keys.length; at += BATCH) yield keys.slice(at, at + BATCH);
  for (const prefix of prefixes) yield* listKeyPages(bucket, prefix, signal);
}

// The delete dialog. `chosen` is { keys, prefixes }. `versioned` means that the bucket keeps previous versions.
export function Deletion({ bucket, chosen, versioned, onDone, onClose }) {
  const [state, setState] = useState({ deleted: 0 });
  const aborter = useRef(new AbortController());
  const about = useLoaded((signal) => callApi("GET", bucketPath(bucket), undefined, { signal }), [bucket]);
  const unversionedHint = about.data?.keeps_past ? " Objects in a snapshot or in the history are kept there, and can be restored." : " This cannot be undone.";
  const { keys, prefixes } = chosen;
  const names = [
    keys.length === 1 ? baseName(keys[0]) : keys.length && plural(keys.length, "object"),
    prefixes.length === 1 ? `everything in ${baseName(prefixes[0]) || bucket}` : prefixes.length && `everything in ${plural(prefixes.length, "folder")}`,
  ].filter(Boolean).join(" and ");

  async function run(event) {
    event.preventDefault();
    const { signal } = aborter.current;
    let deleted = 0;
    const refused = [];
    setState({ deleted, busy: true });
    try {
      await endSharing(bucket, { prefixes });
      for await (const batch of batches(bucket, chosen, signal)) {
        if (batch.length) refused.push(...(await deleteKeys(bucket, batch, signal)));
        deleted += batch.length;
        setState({ deleted, busy: true });
      }
      const kept = new Set(refused.map(({ Key }) => Key));
      await endSharing(bucket, { keys: keys.filter((key) => !kept.has(key)) });
    } catch (error) {
      onDone();
      if (!signal.aborted) setState({ deleted, error: error.message });
      return;
    }
    onDone();
    if (refused.length) {
      setState({ deleted: deleted - refused.length, error: `${plural(refused.length, "object")} could not be deleted: ${refused[0].Message}` });
    } else {
      notify(`${plural(deleted, "object")} deleted.`);
      onClose();
    }
  }
  const close = () => {
    aborter.current.abort();
    onClose();
  };
  return html`
    <${Dialog} title="Delete" onClose=${close}>
      <form onSubmit=${run}>
        <p>Delete <strong class="break">${names}</strong>?
          ${versioned ? " Previous versions are kept, and can be restored." : unversionedHint}</p>
        <${SharingPlan} bucket=${bucket} removal=${chosen} />
        ${state.busy && html`<progress aria-label="Deleting" /><p role="status">${plural(state.deleted, "object")} deleted</p>`}
        ${state.error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${state.error}</p>`}
        <footer>
          <button type="button" class="secondary" onClick=${close}>${state.busy ? "Stop" : "Cancel"}</button>
          <button type="submit" class="danger" disabled=${state.busy}>${state.error ? "Try again" : "Delete"}</button>
        </footer>
      </form>
    <//>
  `;
}
