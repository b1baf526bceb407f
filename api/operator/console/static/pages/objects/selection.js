// The selected rows of a folder. A selection is { keys, prefixes, without }: the objects `keys`, and all objects that
// begin with one of `prefixes`, except for the objects and folders in the set `without`.

import { useLayoutEffect, useState } from "../../vendor/preact.js";
import { baseName, plural } from "../../parts/format.js";

const NOTHING = { marked: new Set(), isEverything: false };

const isFolder = (key) => key.endsWith("/");

// Returns a key and all folders that contain it.
const withFolders = (key) => [key, ...[...key.matchAll(/\//g)].map(({ index }) => key.slice(0, index + 1))];

// Returns the selection of some rows. A key within one of the selected folders is left out, so that it counts once.
export function selectionOf(rows) {
  const prefixes = rows.filter(isFolder);
  const outer = rows.filter((key) => !prefixes.some((prefix) => prefix !== key && key.startsWith(prefix)));
  return { keys: outer.filter((key) => !isFolder(key)), prefixes: outer.filter(isFolder), without: new Set() };
}

// Returns the row that contains `key` in the folder of the prefix `within`.
export function rowOf(within, key) {
  const end = key.indexOf("/", within.lastIndexOf("/") + 1);
  return end < 0 ? key : key.slice(0, end + 1);
}

// Returns whether a key that begins with a prefix of the selection was taken out of it. The folder then stays too.
export const isSpared = ({ prefixes: [within], without }, key) => without.size > 0 && (key === within || without.has(rowOf(within, key)));

export function describeSelection(bucket, { keys, prefixes, without }) {
  const nameOf = (key) => baseName(key) || bucket;
  const names = [
    keys.length === 1 ? nameOf(keys[0]) : keys.length && plural(keys.length, "object"),
    prefixes.length === 1 ? `everything in ${nameOf(prefixes[0])}` : prefixes.length && `everything in ${plural(prefixes.length, "folder")}`,
  ].filter(Boolean).join(" and ");
  return without.size ? `${names}, except ${without.size === 1 ? nameOf([...without][0]) : plural(without.size, "entry", "entries")}` : names;
}

// Tracks the selected rows of the listing of `prefix`. With `isEverything`, all rows are selected, including those that
// are not loaded, and `marked` holds the exceptions. Otherwise `marked` holds the selected rows.
//
// A search can show a folder together with objects in it. Such an object is selected with its folder, and taking the
// object out of the selection takes the folder out too.
export function useSelection(prefix, listingKey) {
  const [{ marked, isEverything }, setState] = useState(NOTHING);
  const clear = () => setState(NOTHING);
  useLayoutEffect(clear, [listingKey]);
  const toggle = (key) => setState((known) => {
    const others = known.marked.difference(new Set(withFolders(key)));
    return { ...known, marked: others.size < known.marked.size ? others : others.add(key) };
  });
  return {
    marked,
    isEverything,
    clear,
    has: (key) => withFolders(key).some((one) => marked.has(one)) !== isEverything,
    toggle,
    selectRows: (keys) => setState({ marked: new Set(keys), isEverything: false }),
    selectEverything: () => setState({ marked: new Set(), isEverything: true }),
    current: () => (isEverything ? { keys: [], prefixes: [prefix], without: marked } : selectionOf([...marked])),
  };
}
