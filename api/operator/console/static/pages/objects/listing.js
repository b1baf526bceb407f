// Loads the content of a folder, its deleted objects, or the results of a search, page by page and sorted by name. If
// everything fits in one page, folders come first.

import { useCallback, useEffect, useRef, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";

const LIMIT = 1000;
const PREFETCH_ROWS = 500; // rows that are loaded before they come into view
const SCAN_PAGES = 250; // a search pauses after this many pages, which is about a million keys

// Loads one page, and returns { entries, cursor }. Each entry has a `key`, and either `folder` or the object's
// metadata. For a deleted object, `created` is the time of its deletion.
async function loadPage(bucket, prefix, { find, isDeleted }, cursor, signal) {
  let [route, query] = ["objects", { delimiter: "/", limit: LIMIT }];
  if (isDeleted) [route, query] = ["deleted", { contains: find, folders: !find }];
  else if (find) [route, query] = ["search", { contains: find, limit: LIMIT }];
  const page = await callApi("GET", bucketPath(bucket, `/${route}${queryString({ prefix, ...query, cursor })}`), undefined, { signal });
  const objects = (isDeleted ? page.objects.map(({ version, markers }) => ({ ...version, created: markers[0].created })) : page.objects)
    .filter(({ key }) => !key.endsWith("/")); // skips the marker objects of folders
  const folders = (page.prefixes ?? []).map((key) => ({ key, folder: true }));
  if (!cursor && !page.cursor) return { entries: [...folders, ...objects], cursor: null };
  const entries = folders.length ? [...objects, ...folders].sort((a, b) => (a.key < b.key ? -1 : 1)) : objects;
  return { entries, cursor: page.cursor };
}

// Lists the entries whose keys start with `prefix`. With `find`, it lists the matching names in all subfolders. Returns
// { entries, done, busy, error, near, want, reload, resume }. Call `near(row)` with the last visible row to prefetch more
// rows. `want(rows)` loads at least that many rows. `resume` is set while a long search pauses.
export function useListing(bucket, prefix, { find = "", isDeleted = false } = {}) {
  const state = useRef({});
  const [, redraw] = useState(0);
  const change = () => redraw((number) => number + 1);

  const load = useCallback(async (own) => {
    if (own.busy || own.done || own.pagesLeft === 0) return;
    own.busy = true;
    try {
      const page = await loadPage(bucket, prefix, { find, isDeleted }, own.cursor, own.aborter.signal);
      own.entries.push(...page.entries.filter(({ key }) => !own.folders.has(key))); // a search repeats folders
      for (const { key, folder } of page.entries) if (folder) own.folders.add(key);
      if (find || isDeleted) own.pagesLeft -= 1;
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
  }, [bucket, prefix, find, isDeleted]);

  // Reloads the listing. The old rows stay visible until as many new rows have loaded.
  const reload = useCallback(() => {
    const { entries = [], stale = [], wanted = 1, aborter } = state.current;
    aborter?.abort();
    const shown = entries.length > stale.length ? entries : stale;
    state.current = { entries: [], stale: shown, folders: new Set(), pagesLeft: SCAN_PAGES, done: false, busy: false, wanted: Math.min(wanted, 10 * LIMIT), aborter: new AbortController() };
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
  const { entries: own = [], stale = [], wanted = 0, done = false, busy = true, error, pagesLeft } = state.current;
  const resume = !done && pagesLeft === 0 && (() => {
    state.current.pagesLeft = SCAN_PAGES;
    load(state.current);
    change();
  });
  const entries = done || error || resume || own.length >= Math.min(stale.length, wanted) ? own : stale;
  return { entries, done, busy, error, near, want, reload, resume };
}
