// All settings of a bucket, in groups. Access, versions and the policy are in this file.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { bucketPath, call, may, orNone } from "../../parts/api.js";
import { Confirm } from "../../parts/dialog.js";
import { Section, Waiting, useLoaded } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { failed, notify } from "../../parts/notices.js";
import { PolicyEditor, Trial, userNames } from "../../parts/policy_editor.js";
import { useOffers } from "../../parts/offers.js";
import { go, to } from "../../parts/route.js";
import { Tags } from "../../parts/tags.js";
import { BucketEncryption } from "../encryption.js";
import { Caching } from "./cache.js";
import { Compression } from "./compression.js";
import { Copies } from "./copies.js";
import { OtherSites } from "./cors.js";
import { Safeguards } from "./safeguards.js";
import { Quota } from "./quota.js";
import { Inventories } from "./inventory.js";
import { RateLimits } from "./rates.js";
import { Lifecycle } from "./lifecycle.js";
import { Website } from "./website.js";
import { Replication } from "./replication.js";
import { BucketLock } from "./locks.js";
import { Notifications } from "../targets.js";

const ACCESS = [
  ["private", "Private", "Only those with rights to this bucket"],
  ["authenticated-read", "All users", "Everybody with an access key may read and list it"],
  ["public-read", "Public", "Everybody on the network may read and list it, without a key"],
];

// Access is a statement of the policy: when one is changed, `onChange` raises the `round` of both, and they load again.
function Access({ bucket, round, onChange }) {
  const path = bucketPath(bucket, "/access");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path, round]);
  const [chosen, setChosen] = useState(null); // until the server has it
  async function choose(access) {
    setChosen(access);
    await call("PUT", path, { access }).then(() => notify("Access is changed."), failed);
    onChange();
  }
  useEffect(() => setChosen(null), [found.data]);
  return html`
    <${Section} title="Who may read it">
      <${Waiting} loaded=${found}>${({ access, other_statements: others, still_public: exposures = [] }) => html`
        <fieldset class="options">
          <legend class="hidden">Access</legend>
          ${ACCESS.map(([value, name, text]) => html`
            <label><input type="radio" name="access" checked=${value === (chosen ?? access)} onChange=${() => choose(value)} /><span><strong>${name}</strong><small>${text}</small></span></label>
          `)}
        </fieldset>
        ${access !== "public-read" && exposures.map(({ by, certain }) => html`
          <p class="problem"><${Icon} name="alert" /> It ${certain ? "is still" : "may still be"} public, by ${by}.</p>
        `)}
        ${others > 0 && html`<p class="soft">The policy below has ${plural(others, "more statement")}, which may allow or deny more.</p>`}
      `}<//>
    <//>
  `;
}

function Versions({ bucket, round }) {
  const path = bucketPath(bucket, "/versioning");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path, round]);
  const [chosen, setChosen] = useState(null);
  const change = (isOn) => {
    setChosen(isOn);
    call("PUT", path, { versioning: isOn ? "enabled" : "suspended" }).catch(failed).then(found.reload);
  };
  useEffect(() => setChosen(null), [found.data]);
  return html`
    <${Section} title="Versions">
      <${Waiting} loaded=${found}>${({ versioning }) => html`
        <label><input type="checkbox" role="switch" checked=${chosen ?? versioning === "enabled"} onChange=${(event) => change(event.target.checked)} />
          Keep former versions of changed and deleted objects</label>
        ${versioning === "suspended" && html`<p class="soft">Versions that exist are kept. New changes replace the current one.</p>`}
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
    const policy = await call("GET", path, undefined, { signal }).catch(orNone(null));
    return policy ? JSON.stringify(policy, null, 2) : "";
  }, [path, round]);
  const mayTry = may(session, "ReadUsers");
  const users = useLoaded((signal) => (mayTry ? userNames(signal) : []), []);
  const value = text ?? found.data ?? "";
  async function save() {
    try {
      if (value.trim()) await call("PUT", path, JSON.parse(value));
      else await call("DELETE", path);
      setText(null);
      onChange();
      notify("The policy is saved.");
    } catch (error) {
      failed(error);
    }
  }
  return html`
    <${Section} title="Policy">
      <${Waiting} loaded=${found}>${(saved) => html`
        ${value || text !== null ? html`
          <${PolicyEditor} name="policy" bucket=${bucket} value=${value} onInput=${setText} mayCheck=${mayTry} />
          <div class="actions">
            <button disabled=${value === saved} onClick=${save}>Save</button>
            ${value !== saved && html`<button class="secondary" onClick=${() => setText(null)}>Undo</button>`}
            ${value && html`<button class="secondary" onClick=${() => setText("")}>Clear</button>`}
          </div>
          ${mayTry && html`<h3>Would this policy allow it?</h3><${Trial} users=${users.data ?? []} bucket=${bucket} document=${value} />`}
        ` : html`
          <div class="inline"><span>None. A policy gives rights to single users, or to parts of the bucket.</span>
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
  const isOffered = useOffers(session, bucket);
  const [isEnding, setEnding] = useState(false);
  const [round, setRound] = useState(0);
  const change = () => setRound((number) => number + 1);
  const remove = async () => {
    await call("DELETE", bucketPath(bucket));
    notify(`The bucket ${bucket} is deleted.`);
    go(["buckets"]);
  };
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          <li><a href=${to(["buckets"])}>Buckets</a></li>
          <li><a href=${to(["buckets", bucket, ""])}>${bucket}</a></li>
          <li><a aria-current="page">Settings</a></li>
        </ol></nav>
        <div class="tabs" role="group" aria-label="Groups of settings">
          ${GROUPS.map((name) => html`<button onClick=${() => document.getElementById(`settings-${name}`).scrollIntoView()}>${name}</button>`)}
        </div>
      </header>
      <${Group} name="Access">
        <${Access} bucket=${bucket} round=${round} onChange=${change} />
        <${Policy} bucket=${bucket} session=${session} round=${round} onChange=${change} />
        <${Safeguards} bucket=${bucket} onChange=${change} />
      <//>
      <${Group} name="Protection">
        <${Versions} bucket=${bucket} round=${round} />
        <${Section} title="Snapshots and history">
          <div class="inline"><span>They let you undo changes, also without versions.</span>
            ${isOffered("timeline") && html`<a class="secondary" role="button" href=${to(["timeline", bucket])}>Open the timeline</a>`}</div>
        <//>
        <${BucketLock} bucket=${bucket} onChange=${change} />
        <${BucketEncryption} bucket=${bucket} />
        <${Copies} bucket=${bucket} />
        <${Replication} bucket=${bucket} />
      <//>
      <${Group} name="Space">
        <${Section} title="Quota"><${Quota} path=${bucketPath(bucket, "/quota")} kind="bucket" mayChange=${may(session, "ManageQuotas")} /><//>
        <${Section} title="Rate limits"><${RateLimits} path=${bucketPath(bucket, "/limits")} mayChange=${may(session, "ManageQuotas")} /><//>
        <${Compression} bucket=${bucket} />
        <${Lifecycle} bucket=${bucket} classes=${status.data?.classes} />
      <//>
      <${Group} name="Web">
        <${Section} title="Website"><${Website} bucket=${bucket} /><//>
        <${Caching} bucket=${bucket} />
        <${OtherSites} bucket=${bucket} />
      <//>
      <${Group} name="More">
        ${may(session, "ReadTargets") && html`<${Notifications} bucket=${bucket} />`}
        <${Inventories} bucket=${bucket} />
        <${Section} title="Tags"><${Tags} bucket=${bucket} /><//>
        <${Section} title="Delete the bucket">
          <div class="inline"><span>It must be empty, also of former versions and snapshots.</span>
            <button class="danger" onClick=${() => setEnding(true)}>Delete the bucket</button></div>
        <//>
      <//>
      ${isEnding && html`<${Confirm} title="Delete the bucket" action="Delete" onSubmit=${remove} onClose=${() => setEnding(false)}>The bucket <strong>${bucket}</strong> with its settings will be gone.<//>`}
    </main>
  `;
}
