// Ends the sharing of deleted and renamed names, and shows beforehand what will end.

import { html } from "../vendor/preact.js";
import { bucketPath, callApi } from "./api.js";
import { useLoaded } from "./fields.js";

const NAMES_MAX = 1000; // per request
const LIST_BYTES_MAX = 30000; // so that the keys and the prefixes together fit into a request's body
const SHOWN_MAX = 20;

// `removal` is { keys, prefixes, to_prefix }. Returns the changes. A user who may delete nothing ends nothing.
async function send(bucket, path, { keys = [], prefixes = [], to_prefix }, signal) {
  const changes = [];
  const longest = [...keys, ...prefixes].reduce((most, name) => Math.max(most, 3 * JSON.stringify(name).length), 1);
  const count = Math.min(NAMES_MAX, Math.ceil(LIST_BYTES_MAX / longest));
  for (let at = 0; at < Math.max(keys.length, prefixes.length); at += count) {
    const part = { keys: keys.slice(at, at + count), prefixes: prefixes.slice(at, at + count), to_prefix };
    const answer = await callApi("POST", bucketPath(bucket, path), part, { signal }).catch((error) => {
      if (error.code !== "AccessDenied") throw error;
    });
    changes.push(...(answer?.changes ?? []));
  }
  return changes;
}

export const endSharing = (bucket, removal) => send(bucket, "/removals", removal);

// Lists what a removal does to sharing. Without `removal`, it lists what ends with the bucket. `spares(key)` says
// whether a key or folder within the removal stays.
export function SharingPlan({ bucket, removal, spares }) {
  const load = (signal) => (removal ? send(bucket, "/removals/plan", removal, signal) : callApi("GET", bucketPath(bucket, "/removals/bucket"), undefined, { signal }).then(({ changes }) => changes));
  const { data = [] } = useLoaded(load, [bucket, removal?.to_prefix]);
  const changes = data.filter(({ name }) => !spares?.(name.slice(bucket.length + 1)));
  return changes.length > 0 && html`
    <ul aria-label="Sharing">
      ${changes.slice(0, SHOWN_MAX).map(({ text }) => html`<li class="break">${text[0].toUpperCase() + text.slice(1)}.</li>`)}
      ${changes.length > SHOWN_MAX && html`<li>And ${changes.length - SHOWN_MAX} more.</li>`}
    </ul>
  `;
}
