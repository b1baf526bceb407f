// Loads the content of a folder page by page, sorted by name. If everything fits in one page, folders come first.

import { useCallback, useEffect, useRef, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";

const LIMIT = 1000;
const PREFETCH_ROWS = 500; // rows that are loaded before they come into view

// Loads one page, and returns { entries, cursor }. Each entry has a `key`, and either `folder` or the object's
// metadata. With `deleted`, the page lists the objects whose latest version is a delete marker.
async function loadPage(bucket, prefix, deleted, cursor, signal) {
  const path = bucketPath(bucket, deleted ? "/versions" : "/objects");
  const page = await callApi("GET", path + queryString({ prefix, delimiter: "/", limit: LIMIT, cursor }), undefined, { signal });
  const objects = deleted ? page.versions.filter((entry) => entry.latest && entry.delete_marker) : page.objects;
  const folders = page.prefixes.map((key) => ({ key, folder: true }));
  if (!cursor && !page.cursor) return { entries: [...folders, ...objects], cursor: null };
  const entries = folders.length ? [...objects, ...folders].sort((a, b) => (a.key < b.key ? -1 : 1)) : objects;
  return { entries, cursor: page.cursor };
}

// Lists the entries of `folder` whose names start with `namePrefix`. Returns { entries, done, busy, error, near, want,
// reload }. Call `near(row)` with the last visible row to prefetch more rows. `want(rows)` loads at least that many
// rows.
export function useListing(bucket, folder, namePrefix, deleted) {
  const prefix = folder + namePrefix;
  const state = useRef({});
  const [, redraw] = useState(0);
  const change = () => redraw((number) => number + 1);

  const load = useCallback(async (own) => {
    if (own.busy || own.done) return;
    own.busy = true;
    try {
      const page = await loadPage(bucket, prefix, deleted, own.cursor, own.aborter.signal);
      for (const entry of page.entries) if (entry.key !== folder) own.entries.push(entry); // skips the folder's marker object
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

  // Reloads the listing. The old rows stay visible until as many new rows have loaded.
  const reload = useCallback(() => {
    const { entries = [], stale = [], wanted = 1, aborter } = state.current;
    aborter?.abort();
    const shown = entries.length > stale.length ? entries : stale;
    state.current = { entries: [], stale: shown, done: false, busy: false, wanted: Math.min(wanted, 10 * LIMIT), aborter: new AbortController() };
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
  const near = (row) => want(Math.max(row + PREFETCH_ROWS, row >= state.current.entries.length ? 2 * row : 0)); // doubles at the end, so that the last row is reached quickly
  const { entries: own = [], stale = [], wanted = 0, done = false, busy = true, error } = state.current;
  const entries = done || error || own.length >= Math.min(stale.length, wanted) ? own : stale;
  return { entries, done, busy, error, near, want, reload };
}
