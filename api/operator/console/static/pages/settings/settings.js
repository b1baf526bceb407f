// The settings page of a bucket. Each section has its buttons only if the session may change that setting.

import { html } from "../../vendor/preact.js";
import { useAllowedBucketPages } from "../../parts/allowed_pages.js";
import { bucketPath, callApi, getter, hasPermission, queryString } from "../../parts/api.js";
import { openForm } from "../../parts/dialog.js";
import { Section, useCurrent } from "../../parts/fields.js";
import { Form } from "../../parts/form.js";
import { Switch } from "../../parts/inputs.js";
import { SharingPlan } from "../../parts/removal.js";
import { navigate, routeUrl } from "../../parts/route.js";
import { Tags } from "../../parts/tags.js";
import { Access, BucketPolicy } from "./access.js";
import { Caching } from "./cache.js";
import { Compression } from "./compression.js";
import { Copies } from "./copies.js";
import { CorsRules } from "./cors.js";
import { BucketEncryption } from "./encryption.js";
import { Inventories } from "./inventory.js";
import { Lifecycle } from "./lifecycle.js";
import { BucketLock } from "./locks.js";
import { Notifications } from "./notifications.js";
import { PublicAccessBlock } from "./public_access_block.js";
import { Quota } from "./quota.js";
import { RateLimits } from "./rates.js";
import { Replication } from "./replication.js";
import { Website } from "./website.js";

function Versions({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/versioning");
  function save(draft, { versioning }) {
    const isOn = draft.has("on");
    return (isOn || versioning === "enabled") && callApi("PUT", path, { versioning: isOn ? "enabled" : "suspended" });
  }
  return html`
    <${Form} load=${getter(path)} onSubmit=${save} notice="The versioning setting is saved.">${({ versioning }) => html`
      <${Switch} name="on" checked=${versioning === "enabled"} disabled=${!mayChange}>Keep previous versions of changed and deleted objects<//>
      ${versioning === "suspended" && html`<p class="muted">Versioning is suspended. The versions from before are kept. What is written now is lost when it is replaced or deleted.</p>`}
    `}<//>
  `;
}

function Deletion({ bucket }) {
  const ask = () => openForm({
    title: "Delete the bucket",
    action: "Delete",
    danger: true,
    fields: html`<p>The bucket <strong>${bucket}</strong> and its settings will be deleted.</p><${SharingPlan} bucket=${bucket} />`,
    onSubmit: () => callApi("DELETE", bucketPath(bucket)),
    notice: `The bucket ${bucket} was deleted.`,
    onDone: () => navigate(["buckets"]),
  });
  return html`<div class="inline"><span>The bucket must have no objects, previous versions or snapshots.</span><button class="danger" onClick=${ask}>Delete the bucket</button></div>`;
}

const GROUPS = ["Access", "Protection", "Space", "Web", "More"];

const Group = ({ name, children }) => html`<h2 class="heading" id=${`settings-${name}`} tabindex="-1">${name}</h2><div class="group">${children}</div>`;

function showGroup(name) {
  const heading = document.getElementById(`settings-${name}`);
  heading.scrollIntoView();
  heading.focus({ preventScroll: true }); // so that Tab continues there
}

export function Settings({ route, session, status }) {
  const bucket = route.name;
  const isPageAllowed = useAllowedBucketPages(session, bucket);
  const { data: allowed, error: isUnknown } = useCurrent((signal) => !session.root && getter(`/offers/settings${queryString({ bucket })}`)(signal));
  const mayOnBucket = (action) => Boolean(allowed ? allowed.actions.includes(action) : isUnknown);
  const may = (action) => session.root || (action.startsWith("s3:") ? mayOnBucket(action) : hasPermission(session, action));
  const section = (title, View, action, props) => html`<${Section} title=${title}><${View} bucket=${bucket} mayChange=${may(action)} ...${props} /><//>`;
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          <li><a href=${routeUrl(["buckets"])}>Buckets</a></li>
          <li><a href=${routeUrl(["buckets", bucket, ""])}>${bucket}</a></li>
          <li><a aria-current="page">Settings</a></li>
        </ol></nav>
        <div class="tabs" role="group" aria-label="Groups of settings">${GROUPS.map((name) => html`<button onClick=${() => showGroup(name)}>${name}</button>`)}</div>
      </header>
      <${Group} name="Access">
        ${section("Read access", Access, "s3:PutBucketPolicy")}
        ${section("Policy", BucketPolicy, "s3:PutBucketPolicy", { maySimulate: may("ReadUsers") })}
        ${section("Block public access", PublicAccessBlock, "s3:PutBucketPublicAccessBlock")}
      <//>
      <${Group} name="Protection">
        ${section("Versions", Versions, "s3:PutBucketVersioning")}
        <${Section} title="Snapshots and history">
          <div class="inline"><span>Snapshots and the history let you undo changes, even without versioning.</span>
            ${isPageAllowed("timeline") && html`<a class="secondary" role="button" href=${routeUrl(["timeline", bucket])}>Open the timeline</a>`}</div>
        <//>
        ${section("Object lock", BucketLock, "s3:PutBucketObjectLockConfiguration")}
        ${section("Encryption", BucketEncryption, "s3:PutEncryptionConfiguration")}
        ${section("Copies or erasure coding", Copies, "s3:PutReplicationConfiguration")}
        ${section("Replication", Replication, "s3:PutReplicationConfiguration")}
      <//>
      <${Group} name="Space">
        ${section("Quota", Quota, "ManageQuotas", { path: bucketPath(bucket, "/quota"), kind: "bucket" })}
        ${section("Rate limits", RateLimits, "ManageQuotas", { path: bucketPath(bucket, "/limits") })}
        ${section("Compression", Compression, "s3:PutReplicationConfiguration")}
        ${section("Lifecycle", Lifecycle, "s3:PutLifecycleConfiguration", { classes: status.data?.classes })}
      <//>
      <${Group} name="Web">
        ${section("Website", Website, "s3:PutBucketWebsite")}
        ${section("Caching", Caching, "s3:PutBucketPolicy")}
        ${section("Cross-origin access (CORS)", CorsRules, "s3:PutBucketCORS")}
      <//>
      <${Group} name="More">
        ${may("ReadTargets") && section("Notifications", Notifications, "ManageTargets")}
        ${section("Inventory", Inventories, "s3:PutInventoryConfiguration")}
        ${section("Tags", Tags, "s3:PutBucketTagging")}
        ${may("s3:DeleteBucket") && section("Delete the bucket", Deletion, "s3:DeleteBucket")}
      <//>
    </main>
  `;
}
