// Sorts the rows of a folder. The server lists only by name, so any other order requires loading the entries into the
// browser.

import { html, useEffect, useMemo, useState } from "../../vendor/preact.js";
import { formatCount } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

const STEP = 10000; // the number of entries that are loaded for sorting until the user asks for more

const compare = (a, b) => (a < b ? -1 : Number(a > b));

// Returns { entries, column, notice, order, near }. `column(name, field)` creates a sortable table column. `notice` is
// a warning that only part of the folder is sorted. `listingKey` changes whenever a different listing is shown.
export function useSorting(listing, listingKey) {
  const [{ field, down }, setOrder] = useState({ field: "key", down: false });
  const [limit, setMost] = useState(STEP);
  const sortsLocally = field !== "key" || down;
  const { entries: listed, done, busy } = listing;
  useEffect(() => setMost(STEP), [listingKey]);
  useEffect(() => { if (sortsLocally) listing.want(limit); });

  const entries = useMemo(() => {
    if (!sortsLocally) return listed;
    const byField = (a, b) => (down ? -1 : 1) * compare(a[field], b[field]);
    return listed.toSorted((a, b) => Number(!a.folder) - Number(!b.folder) || byField(a, b));
  }, [listed, listed.length, field, down]);

  const column = (name, columnField, className) => ({
    className,
    sort: columnField === field ? (down ? "descending" : "ascending") : undefined,
    name: html`<button class="sort" onClick=${() => setOrder({ field: columnField, down: columnField === field ? !down : columnField !== "key" })}>${name}<${Icon} name="up" /></button>`,
  });
  const notice = sortsLocally && !done && listed.length > 0 && html`
    <p class="partial" role="status"><span>Only the first ${formatCount(listed.length)} names are sorted. The folder has more.</span>
      <button class="link" disabled=${busy} onClick=${() => setMost(listed.length + 10 * STEP)}>${busy ? "Loading…" : "Sort more"}</button></p>
  `;
  return { entries, column, notice, order: `${field}${down}`, near: sortsLocally ? undefined : listing.near };
}
