// The parts of the dialogs that change many objects, batch by batch.

import { html, useLayoutEffect, useState } from "../../vendor/preact.js";
import { callApi, objectPath, queryString, s3Path } from "../../parts/api.js";
import { ObjectErrors } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";

export const BATCH = 1000;
const PROBLEMS_MAX = 100; // stop after this many failures, because the rest will probably fail too

const fitsXml = ({ key }) => [...key].every((one) => (one >= " " && one !== "\ufffe" && one !== "\uffff") || "\t\n\r".includes(one));

// Deletes up to `BATCH` objects or versions, each given as { key, version_id }. Returns { key, message } for each
// refusal. S3's batch request is XML, which cannot contain most control characters, so such keys get their own request.
export async function deleteBatch(bucket, entries, signal) {
  const { true: plain = [], false: others = [] } = Object.groupBy(entries, fitsXml);
  const batch = { Quiet: true, Object: plain.map(({ key, version_id }) => ({ Key: key, VersionId: version_id })) };
  const answer = plain.length ? await callApi("POST", s3Path(bucket, "", "delete"), batch, { signal }) : null;
  const refused = (answer?.Error ?? []).map(({ Key, Message }) => ({ key: Key, message: Message }));
  for (const { key, version_id: version } of others) {
    await callApi("DELETE", objectPath(bucket, key) + queryString({ version }), undefined, { signal }).catch((error) => refused.push(refusalOf(key, error)));
  }
  return refused;
}

// Returns { key, message } for an error that concerns only one object, and throws any other error.
export function refusalOf(key, error) {
  if (error.name === "AbortError" || [0, 401].includes(error.status) || error.status >= 500) throw error;
  return { key, message: error.message };
}

// Runs the work of a dialog until it ends or the dialog closes. `verb` is a participle such as "deleted".
// Returns { run, view }. `run(work)` calls `work(signal, report)`, which calls `report(count, problems)` after each batch.
// It returns the number of changed objects, including those of earlier attempts, and throws if any was refused.
export function useBatches(verb) {
  const [total] = useState(() => ({ count: 0, aborter: new AbortController() }));
  const [{ isRunning, problems = [] }, setState] = useState({});
  useLayoutEffect(() => () => total.aborter.abort(), []);
  async function run(work) {
    const { signal } = total.aborter;
    const found = [];
    const failure = () => new Error(`${found.length < PROBLEMS_MAX ? "" : "At least "}${plural(found.length, "object")} could not be ${verb}.`);
    function report(count, refused = []) {
      total.count += count;
      found.push(...refused);
      setState({ isRunning: true });
      if (found.length >= PROBLEMS_MAX) throw failure();
      signal.throwIfAborted();
    }
    try {
      report(0);
      await work(signal, report);
      if (found.length) throw failure();
      return total.count;
    } finally {
      setState({ problems: found.slice(0, PROBLEMS_MAX) });
      if (signal.aborted) notify(`Stopped. Some objects may already be ${verb}.`, "bad");
    }
  }
  const view = html`
    ${isRunning && html`<progress aria-label="Progress" />`}
    ${(isRunning || total.count > 0) && html`<p role="status">${plural(total.count, "object")} ${verb} so far</p>`}
    ${problems.length > 0 && html`<${ObjectErrors} title=${`Not ${verb}:`} items=${problems} />`}
  `;
  return { run, view };
}
