// Badges for a bucket whose background work is failing. They show only what the session may read.

import { html } from "../vendor/preact.js";
import { bucketPath, callApi } from "./api.js";
import { useLoaded } from "./fields.js";
import { routeUrl } from "./route.js";

// `about` is the bucket's metadata. `status` and `targets` are available only to administrators.
export function BucketFailures({ about, status, targets = [], hasSettings }) {
  const { name, versioning, rewriting, coded, copies, disks } = about;
  const { data } = useLoaded((signal) => versioning === "enabled" && callApi("GET", bucketPath(name, "/replication"), undefined, { signal }), [name]);
  const settings = hasSettings ? ["settings", name] : ["buckets", name, ""];
  const found = [
    [status?.feeds?.full.includes(name), "writes blocked", ["overview"]],
    [coded ? status?.codings?.some(({ k, m, carried }) => `${k}+${m}` === coded && !carried) : disks < copies, "too few disks", settings],
    [data?.links?.some((link) => link.error || link.failed), "replication errors", settings],
    [targets.some(({ buckets }) => buckets.some((one) => one.bucket === name && one.failing)), "notification errors", ["targets"]],
    [rewriting?.failed, "rewrite errors", settings],
    [rewriting?.obstacle, "rewrite blocked", settings],
  ];
  return found.filter(([applies]) => applies).map(([, text, route]) => html`<a class="badge bad" href=${routeUrl(route)} aria-label=${`${name}: ${text}`}>${text}</a>`);
}
