// A badge for a bucket that is public, or readable by all users.

import { html } from "../vendor/preact.js";
import { bucketPath, callApi } from "./api.js";
import { Badge, useCurrent } from "./fields.js";

// Returns [name, explanation] for an access report, or [] for a private bucket.
export function describeAccess({ access, still_public: others = [], public_folders: folders = [] }) {
  if (access === "public-read") return ["public", "Anyone can read and list this bucket, without an access key"];
  const folderNames = folders.map(({ folder }) => folder);
  const isByFolders = folderNames.length > 0 && !folderNames.includes("") && others.every(({ by }) => by.startsWith("the public "));
  if (isByFolders) return ["partly public", `Anyone can read ${folderNames.join(", ")}`];
  const certain = others.find((other) => other.certain);
  if (certain) return ["public", `This bucket is made public by ${certain.by}`];
  if (access === "authenticated-read") return ["all users", "Anyone with an access key can read and list this bucket"];
  return others.length ? ["may be public", `This bucket may be made public by ${others[0].by}`] : [];
}

// Renders nothing if the user may not read the bucket's policy.
export function PublicAccessBadge({ bucket }) {
  const { data } = useCurrent((signal) => callApi("GET", bucketPath(bucket, "/access"), undefined, { signal }), [bucket]);
  const [name, title] = data ? describeAccess(data) : [];
  return name && html`<${Badge} kind="warn" title=${title}>${name}<//>`;
}
