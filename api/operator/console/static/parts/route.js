// The page is in the part of the URL after `#`: `#/buckets/photos/2026/?show=cat.jpg`.

import { useEffect, useState } from "../vendor/preact.js";

const encode = (text) => encodeURIComponent(text).replaceAll("%2F", "/");

// The address of a page. `names`: the first is the page, the last may have slashes.
export function to(names, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value);
  const query = given.length ? `?${new URLSearchParams(given)}` : "";
  return `#/${names.map(encode).join("/")}${query}`;
}

export const go = (names, parameters) => { location.hash = to(names, parameters); };

// { page, name, rest, query }: of `#/buckets/photos/2026/`, `name` is `photos` and `rest` is `2026/`.
function parse(hash) {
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
  const [route, setRoute] = useState(() => parse(location.hash));
  useEffect(() => {
    const changed = () => setRoute(parse(location.hash));
    addEventListener("hashchange", changed);
    return () => removeEventListener("hashchange", changed);
  }, []);
  return route;
}
