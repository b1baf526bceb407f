// Marks a bucket that others than its users can reach.

import { html } from "../vendor/preact.js";
import { bucketPath, call } from "./api.js";
import { Badge, useLoaded } from "./fields.js";

function inWords({ access, still_public: others = [], public_folders: folders = [] }) {
  if (access === "public-read") return ["public", "Everybody may read and list it, without a key"];
  const named = folders.map(({ folder }) => folder);
  const isByFolders = named.length > 0 && !named.includes("") && others.every(({ by }) => by.startsWith("the public "));
  if (isByFolders) return ["partly public", `Everybody may read ${named.join(", ")}`];
  const certain = others.find((other) => other.certain);
  if (certain) return ["public", `It is opened by ${certain.by}`];
  if (access === "authenticated-read") return ["all users", "Everybody with an access key may read and list it"];
  return others.length ? ["may be public", `It may be opened by ${others[0].by}`] : [];
}

// Shows nothing to a key that may not read the bucket's policy.
export function Exposure({ bucket }) {
  const { data } = useLoaded((signal) => call("GET", bucketPath(bucket, "/access"), undefined, { signal }), [bucket]);
  const [name, title] = data ? inWords(data) : [];
  return name && html`<${Badge} kind="warn" title=${title}>${name}<//>`;
}
