// The order of a folder's rows. The server lists by name alone, so any other order needs all entries in the browser.

import { html, useEffect, useMemo, useState } from "../../vendor/preact.js";
import { count } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

const STEP = 10000; // entries that are loaded without asking

const compare = (a, b) => (a < b ? -1 : Number(a > b));

// Returns { entries, column, notice, near }. `column(name, field)` makes a column of Rows that sorts. `notice` warns
// while only a part of the folder is sorted. `place` changes with the folder.
export function useSorting(listing, place) {
  const [{ field, down }, setOrder] = useState({ field: "key", down: false });
  const [most, setMost] = useState(STEP);
  const isOwn = field !== "key" || down;
  const { entries: listed, done, busy } = listing;
  useEffect(() => setMost(STEP), [place]);
  useEffect(() => { if (isOwn) listing.want(most); });

  const entries = useMemo(() => {
    if (!isOwn) return listed;
    const byField = (a, b) => (down ? -1 : 1) * compare(a[field], b[field]);
    return listed.toSorted((a, b) => Number(!a.folder) - Number(!b.folder) || byField(a, b));
  }, [listed, listed.length, field, down]);

  const column = (name, own, className) => ({
    className,
    sort: own === field ? (down ? "descending" : "ascending") : undefined,
    name: html`<button class="sort" onClick=${() => setOrder({ field: own, down: own === field ? !down : own !== "key" })}>${name}<${Icon} name="up" /></button>`,
  });
  const notice = isOwn && !done && listed.length > 0 && html`
    <p class="partial" role="status"><span>Only the first ${count(listed.length)} names are sorted. The folder has more.</span>
      <button class="link" disabled=${busy} onClick=${() => setMost(listed.length + 10 * STEP)}>${busy ? "Loading…" : "Sort more"}</button></p>
  `;
  return { entries, column, notice, order: `${field}${down}`, near: isOwn ? undefined : listing.near };
}
