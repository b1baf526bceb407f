// Says what deleting or overwriting an object destroys, from the bucket's current state. While versioning is suspended,
// each deletion and each write replaces the version `null`: the content that was stored while versioning was not on.

import { html } from "../../vendor/preact.js";
import { offersOf } from "../../parts/allowed_pages.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { Problem, WhenLoaded, useCurrent } from "../../parts/fields.js";

const PAST = "Objects in a snapshot or in the history are kept there, and can be restored.";
const SUSPENDED = "Versioning is suspended, so content that was stored while versioning was not on is deleted permanently.";

function describeLoss({ versioning, keeps_past: keepsPast }) {
  if (versioning === "enabled") return html`<p>Previous versions are kept, and can be restored.</p>`;
  if (versioning === "suspended") return html`<${Problem} kind="warn" text=${keepsPast ? `${SUSPENDED} ${PAST}` : SUSPENDED} />`;
  return html`<p>${keepsPast ? PAST : "This cannot be undone."}</p>`;
}

// Returns { facts, notice, check } for a dialog that deletes or overwrites objects with a `prefix`. `notice` says what is
// lost. Call `check` before the first change: it throws if the notice is no longer true.
export function useLoss(bucket, prefix) {
  const load = offersOf(bucket, prefix);
  const loaded = useCurrent(load, [bucket]);
  async function check() {
    const now = await load();
    if (["versioning", "keeps_past"].some((name) => now[name] !== loaded.data[name])) {
      throw new Error("The bucket's settings have changed. Read what happens now, and confirm again.");
    }
  }
  return { facts: loaded.data, notice: html`<${WhenLoaded} loaded=${loaded}>${describeLoss}<//>`, check };
}

// Returns the versions of an object, newest first. It stops loading once it has `enough` of them.
export async function listVersions(bucket, key, signal, enough = Infinity) {
  const versions = [];
  let page = {};
  do {
    page = await callApi("GET", bucketPath(bucket, `/versions${queryString({ prefix: key, limit: 1000, cursor: page.cursor })}`), undefined, { signal });
    versions.push(...page.versions.filter((one) => one.key === key));
  } while (page.cursor && versions.length < enough && page.versions.at(-1)?.key === key);
  return versions;
}

// Returns the version that a copy of the version `restored` onto its own key would destroy, if there is one.
export async function findReplacedVersion(bucket, restored) {
  if ((await offersOf(bucket, restored.key)()).versioning === "enabled" || restored.version_id === "null") return undefined;
  return (await listVersions(bucket, restored.key)).find((one) => one.version_id === "null" && !one.delete_marker);
}
