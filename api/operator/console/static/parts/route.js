// Client-side routing. The route is in the URL fragment, for example `#/buckets/photos/2026/?show=cat.jpg`.

import { useLayoutEffect, useState } from "../vendor/preact.js";
import { mayDrop } from "./unsaved.js";

const encode = (text) => encodeURIComponent(text).replaceAll("%2F", "/");

// Returns the URL fragment of a page. The first of `names` selects the page, and the last may contain slashes.
export function routeUrl(names, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  const query = given.length ? `?${new URLSearchParams(given)}` : "";
  return `#/${names.map(encode).join("/")}${query}`;
}

let requestedHash; // the address that `navigate` is going to

// Goes to a page as the result of an action, such as closing a dialog. The action has already asked about any draft.
export function navigate(names, parameters) {
  const { hash } = new URL(routeUrl(names, parameters), location.href);
  if (hash === location.hash) return;
  requestedHash = hash;
  location.hash = hash;
}

// Parses a URL fragment into { page, name, rest, query }. For `#/buckets/photos/2026/`, `name` is `photos` and `rest`
// is `2026/`.
function parseRoute(hash) {
  const [path, query = ""] = hash.replace(/^#\/?/, "").split("?");
  const [page, name = "", ...rest] = path.split("/");
  try {
    return {
      page: decodeURIComponent(page),
      name: decodeURIComponent(name),
      rest: decodeURIComponent(rest.join("/")),
      query: Object.fromEntries(new URLSearchParams(query)),
    };
  } catch {
    return { page: "unknown", name: "", rest: "", query: {} };
  }
}

// ---- the browser's history

// Each entry of the history stores its position, so that a step can be undone after the browser has taken it.
let position = history.state?.position ?? 0;
let shownHash = location.hash;
let afterUndo; // runs when the browser is back at `position`
const routeWatchers = new Set();
const backHandlers = [];

// Makes Back call `handler` instead of leaving the page. Returns the function that ends this.
export function interceptBack(handler) {
  if (position === 0) { // Back from the first entry would leave the console
    position += 1;
    history.pushState({ position }, "");
  }
  backHandlers.push(handler);
  return () => backHandlers.splice(backHandlers.indexOf(handler), 1);
}

history.replaceState({ position }, "");
addEventListener("popstate", () => {
  // An entry without a position is new. A link to the current address replaces the current entry instead of adding one.
  if (!history.state) history.replaceState({ position: position + (location.hash === shownHash ? 0 : 1) }, "");
  const steps = history.state.position - position;
  const isRequested = location.hash === requestedHash;
  requestedHash = undefined;
  const handler = steps === -1 ? backHandlers.at(-1) : undefined;
  if (steps === 0) {
    const waiting = afterUndo;
    afterUndo = undefined;
    waiting?.();
  } else if (handler || !(isRequested || mayDrop())) {
    afterUndo = handler;
    history.go(-steps);
  } else {
    position += steps;
    shownHash = location.hash;
    routeWatchers.forEach((watcher) => watcher(parseRoute(location.hash)));
  }
});

// Like `navigate`, without a new entry in the history.
export function replaceRoute(names, parameters) {
  history.replaceState({ position }, "", routeUrl(names, parameters));
  shownHash = location.hash;
  routeWatchers.forEach((watcher) => watcher(parseRoute(location.hash)));
}

export function useRoute() {
  const [route, setRoute] = useState(() => parseRoute(location.hash));
  useLayoutEffect(() => {
    shownHash = location.hash; // signing in through an identity provider has replaced the entry
    history.replaceState({ position }, "");
    routeWatchers.add(setRoute);
    return () => routeWatchers.delete(setRoute);
  }, []);
  return route;
}
