// Client-side routing. The route is in the URL fragment, for example `#/buckets/photos/2026/?show=cat.jpg`.

import { useEffect, useState } from "../vendor/preact.js";

const encode = (text) => encodeURIComponent(text).replaceAll("%2F", "/");

// Returns the URL fragment of a page. The first of `names` selects the page, and the last may contain slashes.
export function routeUrl(names, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  const query = given.length ? `?${new URLSearchParams(given)}` : "";
  return `#/${names.map(encode).join("/")}${query}`;
}

export const navigate = (names, parameters) => { location.hash = routeUrl(names, parameters); };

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

export function useRoute() {
  const [route, setRoute] = useState(() => parseRoute(location.hash));
  useEffect(() => {
    const changed = () => setRoute(parseRoute(location.hash));
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}
