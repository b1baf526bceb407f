// The settings page of a bucket. The sections for access, versioning and the bucket policy are in this file.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, defaultIfNotFound, hasPermission } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify, notifyError } from "../../parts/notices.js";
import { PolicyEditor, PolicySimulator, loadUserNames } from "../../parts/policy_editor.js";
import { useAllowedBucketPages } from "../../parts/allowed_pages.js";
import { SharingPlan } from "../../parts/removal.js";
import { navigate, routeUrl } from "../../parts/route.js";
import { Tags } from "../../parts/tags.js";
import { BucketEncryption } from "../encryption.js";
import { Caching } from "./cache.js";
import { Compression } from "./compression.js";
import { Copies } from "./copies.js";
import { CorsRules } from "./cors.js";
import { PublicAccessBlock } from "./public_access_block.js";
import { Quota } from "./quota.js";
import { Inventories } from "./inventory.js";
import { RateLimits } from "./rates.js";
import { Lifecycle } from "./lifecycle.js";
import { Website } from "./website.js";
import { Replication } from "./replication.js";
import { BucketLock } from "./locks.js";
import { Notifications } from "../targets.js";

const ACCESS = [
  ["private", "Private", "Only users with permissions for this bucket"],
  ["authenticated-read", "All users", "Anyone with an access key can read and list it"],
  ["public-read", "Public", "Anyone on the network can read and list it, without an access key"],
];

// The access level is stored as a statement of the bucket policy. When either changes, `onChange` increments `round`,
// so that both sections reload.
function Access({ bucket, round, onChange }) {
  const path = bucketPath(bucket, "/access");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path, round]);
  const [chosen, setChosen] = useState(null); // shown until the server confirms the change
  async function choose(access) {
    setChosen(access);
    await callApi("PUT", path, { access }).then(() => notify("The access level is saved."), notifyError);
    onChange();
  }
  useEffect(() => setChosen(null), [found.data]);
  return html`
    <${Section} title="Read access">
      <${WhenLoaded} loaded=${found}>${({ access, other_statements: others, still_public: exposures = [] }) => html`
        <fieldset class="options">
          <legend class="hidden">Access</legend>
          ${ACCESS.map(([value, name, text]) => html`
            <label><input type="radio" name="access" checked=${value === (chosen ?? access)} onChange=${() => choose(value)} /><span><strong>${name}</strong><small>${text}</small></span></label>
          `)}
        </fieldset>
        ${access !== "public-read" && exposures.map(({ by, certain }) => html`
          <p class="problem"><${Icon} name="alert" /> The bucket ${certain ? "is still" : "may still be"} public, because of ${by}.</p>
        `)}
        ${others > 0 && html`<p class="muted">The policy below has ${plural(others, "more statement")}, which may also allow or deny access.</p>`}
      `}<//>
    <//>
  `;
}

function Versions({ bucket, round }) {
  const path = bucketPath(bucket, "/versioning");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path, round]);
  const [chosen, setChosen] = useState(null);
  const change = (isOn) => {
    setChosen(isOn);
    callApi("PUT", path, { versioning: isOn ? "enabled" : "suspended" }).catch(notifyError).then(found.reload);
  };
  useEffect(() => setChosen(null), [found.data]);
  return html`
    <${Section} title="Versions">
      <${WhenLoaded} loaded=${found}>${({ versioning }) => html`
        <label><input type="checkbox" role="switch" checked=${chosen ?? versioning === "enabled"} onChange=${(event) => change(event.target.checked)} />
          Keep previous versions of changed and deleted objects</label>
        ${versioning === "suspended" && html`<p class="muted">Existing versions are kept. New writes replace the current version.</p>`}
      `}<//>
    <//>
  `;
}

const example = (bucket) => JSON.stringify({
  Version: "2012-10-17",
  Statement: [{ Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: `arn:aws:s3:::${bucket}/public/*` }],
}, null, 2);

function Policy({ bucket, session, round, onChange }) {
  const path = bucketPath(bucket, "/policy");
  const [text, setText] = useState(null);
  const found = useLoaded(async (signal) => {
    const policy = await callApi("GET", path, undefined, { signal }).catch(defaultIfNotFound(null));
    return policy ? JSON.stringify(policy, null, 2) : "";
  }, [path, round]);
  const maySimulate = hasPermission(session, "ReadUsers");
  const users = useLoaded((signal) => (maySimulate ? loadUserNames(signal) : []), []);
  const value = text ?? found.data ?? "";
  async function save() {
    try {
      if (value.trim()) await callApi("PUT", path, JSON.parse(value));
      else await callApi("DELETE", path);
      setText(null);
      onChange();
      notify("The policy is saved.");
    } catch (error) {
      notifyError(error);
    }
  }
  return html`
    <${Section} title="Policy">
      <${WhenLoaded} loaded=${found}>${(saved) => html`
        ${value || text !== null ? html`
          <${PolicyEditor} name="policy" bucket=${bucket} value=${value} onInput=${setText} mayCheck=${maySimulate} />
          <div class="actions">
            <button disabled=${value === saved} onClick=${save}>Save</button>
            ${value !== saved && html`<button class="secondary" onClick=${() => setText(null)}>Undo</button>`}
            ${value && html`<button class="secondary" onClick=${() => setText("")}>Clear</button>`}
          </div>
          ${maySimulate && html`<h3>Test this policy</h3><${PolicySimulator} users=${users.data ?? []} bucket=${bucket} document=${value} />`}
        ` : html`
          <div class="inline"><span>None. A bucket policy grants permissions to individual users, or for parts of the bucket.</span>
            <button class="secondary" onClick=${() => setText(example(bucket))}>Write a policy</button></div>
        `}
      `}<//>
    <//>
  `;
}

const GROUPS = ["Access", "Protection", "Space", "Web", "More"];

const Group = ({ name, children }) => html`<h2 class="heading" id=${`settings-${name}`}>${name}</h2><div class="group">${children}</div>`;

export function Settings({ route, session, status }) {
  const bucket = route.name;
  const isPageAllowed = useAllowedBucketPages(session, bucket);
  const [isConfirmingDelete, setConfirmingDelete] = useState(false);
  const [round, setRound] = useState(0);
  const change = () => setRound((number) => number + 1);
  const remove = async () => {
    await callApi("DELETE", bucketPath(bucket));
    notify(`The bucket ${bucket} was deleted.`);
    navigate(["buckets"]);
  };
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          <li><a href=${routeUrl(["buckets"])}>Buckets</a></li>
          <li><a href=${routeUrl(["buckets", bucket, ""])}>${bucket}</a></li>
          <li><a aria-current="page">Settings</a></li>
        </ol></nav>
        <div class="tabs" role="group" aria-label="Groups of settings">
          ${GROUPS.map((name) => html`<button onClick=${() => document.getElementById(`settings-${name}`).scrollIntoView()}>${name}</button>`)}
        </div>
      </header>
      <${Group} name="Access">
        <${Access} bucket=${bucket} round=${round} onChange=${change} />
        <${Policy} bucket=${bucket} session=${session} round=${round} onChange=${change} />
        <${PublicAccessBlock} bucket=${bucket} onChange=${change} />
      <//>
      <${Group} name="Protection">
        <${Versions} bucket=${bucket} round=${round} />
        <${Section} title="Snapshots and history">
          <div class="inline"><span>Snapshots and the history let you undo changes, even without versioning.</span>
            ${isPageAllowed("timeline") && html`<a class="secondary" role="button" href=${routeUrl(["timeline", bucket])}>Open the timeline</a>`}</div>
        <//>
        <${BucketLock} bucket=${bucket} onChange=${change} />
        <${BucketEncryption} bucket=${bucket} />
        <${Copies} bucket=${bucket} />
        <${Replication} bucket=${bucket} />
      <//>
      <${Group} name="Space">
        <${Section} title="Quota"><${Quota} path=${bucketPath(bucket, "/quota")} kind="bucket" mayChange=${hasPermission(session, "ManageQuotas")} /><//>
        <${Section} title="Rate limits"><${RateLimits} path=${bucketPath(bucket, "/limits")} mayChange=${hasPermission(session, "ManageQuotas")} /><//>
        <${Compression} bucket=${bucket} />
        <${Lifecycle} bucket=${bucket} classes=${status.data?.classes} />
      <//>
      <${Group} name="Web">
        <${Section} title="Website"><${Website} bucket=${bucket} /><//>
        <${Caching} bucket=${bucket} />
        <${CorsRules} bucket=${bucket} />
      <//>
      <${Group} name="More">
        ${hasPermission(session, "ReadTargets") && html`<${Notifications} bucket=${bucket} />`}
        <${Inventories} bucket=${bucket} />
        <${Section} title="Tags"><${Tags} bucket=${bucket} /><//>
        <${Section} title="Delete the bucket">
          <div class="inline"><span>The bucket must have no objects, previous versions or snapshots.</span>
            <button class="danger" onClick=${() => setConfirmingDelete(true)}>Delete the bucket</button></div>
        <//>
      <//>
      ${isConfirmingDelete && html`<${FormDialog} danger title="Delete the bucket" action="Delete" onSubmit=${remove} onClose=${() => setConfirmingDelete(false)}><p>The bucket <strong>${bucket}</strong> and its settings will be deleted.</p><${SharingPlan} bucket=${bucket} /><//>`}
    </main>
  `;
}
