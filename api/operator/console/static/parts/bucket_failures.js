// Marks a bucket whose background work fails. It shows only what the session may read.

import { html } from "../vendor/preact.js";
import { bucketPath, call } from "./api.js";
import { useLoaded } from "./fields.js";
import { to } from "./route.js";

// `about` is the bucket's metadata. `status` and `targets` are missing unless the session is an administrator's.
export function BucketFailures({ about, status, targets = [], hasSettings }) {
  const { name, versioning, rewriting, coded, copies, disks } = about;
  const { data } = useLoaded((signal) => versioning === "enabled" && call("GET", bucketPath(name, "/replication"), undefined, { signal }), [name]);
  const settings = hasSettings ? ["settings", name] : ["buckets", name, ""];
  const found = [
    [status?.feeds?.full.includes(name), "refuses changes", ["overview"]],
    [coded ? status?.codings?.some(({ k, m, carried }) => `${k}+${m}` === coded && !carried) : disks < copies, "too few disks", settings],
    [data?.links?.some((link) => link.error || link.failed), "replication fails", settings],
    [targets.some(({ buckets }) => buckets.some((one) => one.bucket === name && one.failing)), "notifications fail", ["targets"]],
    [rewriting?.failed, "rewrite fails", settings],
    [rewriting?.obstacle, "rewrite waits", settings],
  ];
  return found.filter(([holds]) => holds).map(([, text, place]) => html`<a class="badge bad" href=${to(place)} aria-label=${`${name}: ${text}`}>${text}</a>`);
}
