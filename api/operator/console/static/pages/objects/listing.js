// The content of a folder, page by page, in the order of names. If it fits into one page, folders are first.

import { useCallback, useEffect, useRef, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";

const LIMIT = 1000;
const AHEAD = 500; // rows that are loaded before they come into view

// One page: { entries, cursor }. An entry has a `key`, and `folder` or what the server says about the object. With
// `deleted`, it has the objects whose newest version is a delete marker.
async function loadPage(bucket, prefix, deleted, cursor, signal) {
  const path = bucketPath(bucket, deleted ? "/versions" : "/objects");
  const page = await call("GET", path + query({ prefix, delimiter: "/", limit: LIMIT, cursor }), undefined, { signal });
  const objects = deleted ? page.versions.filter((entry) => entry.latest && entry.delete_marker) : page.objects;
  const folders = page.prefixes.map((key) => ({ key, folder: true }));
  if (!cursor && !page.cursor) return { entries: [...folders, ...objects], cursor: null };
  const entries = folders.length ? [...objects, ...folders].sort((a, b) => (a.key < b.key ? -1 : 1)) : objects;
  return { entries, cursor: page.cursor };
}

// `prefix` begins the names, the folder included. Returns { entries, done, error, near, want, reload }: call `near(row)`
// with the last row in view, so that more are loaded in time. `want(rows)` loads at least so many.
export function useListing(bucket, folder, starts, deleted) {
  const prefix = folder + starts;
  const state = useRef({});
  const [, redraw] = useState(0);
  const change = () => redraw((number) => number + 1);

  const load = useCallback(async (own) => {
    if (own.busy || own.done) return;
    own.busy = true;
    try {
      const page = await loadPage(bucket, prefix, deleted, own.cursor, own.aborter.signal);
      for (const entry of page.entries) if (entry.key !== folder) own.entries.push(entry); // a folder's own object
      own.cursor = page.cursor;
      own.done = !page.cursor;
      own.error = undefined;
    } catch (error) {
      if (own.aborter.signal.aborted) return;
      own.error = error;
    }
    own.busy = false;
    if (state.current !== own) return;
    if (!own.error && own.entries.length < own.wanted) load(own);
    change();
  }, [bucket, prefix, deleted]);

  // Read everything again. The rows stay in view until as many are there.
  const reload = useCallback(() => {
    const { entries = [], former = [], wanted = 1, aborter } = state.current;
    aborter?.abort();
    const shown = entries.length > former.length ? entries : former;
    state.current = { entries: [], former: shown, done: false, busy: false, wanted: Math.min(wanted, 10 * LIMIT), aborter: new AbortController() };
    load(state.current);
  }, [load]);
  useEffect(() => {
    state.current = {};
    reload();
    change();
    return () => state.current.aborter.abort();
  }, [reload]);

  const want = (rows) => {
    const own = state.current;
    own.wanted = Math.max(own.wanted, rows);
    if (!own.error && own.entries.length < own.wanted) load(own);
  };
  const near = (row) => want(Math.max(row + AHEAD, row >= state.current.entries.length ? 2 * row : 0)); // to get to the end quickly
  const { entries: own = [], former = [], wanted = 0, done = false, busy = true, error } = state.current;
  const entries = done || error || own.length >= Math.min(former.length, wanted) ? own : former;
  return { entries, done, busy, error, near, want, reload };
}
