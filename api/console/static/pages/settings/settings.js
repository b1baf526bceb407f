// The settings of a bucket: who may read it, versions, lock, lifecycle, copies, its policy, website, CORS rules, its end.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { Failure, bucketPath, call, s3Path } from "../../parts/api.js";
import { Confirm } from "../../parts/dialog.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { failed, notify } from "../../parts/notices.js";
import { PolicyEditor, Trial, userNames } from "../../parts/policy_editor.js";
import { go, to } from "../../parts/route.js";
import { BucketEncryption } from "../encryption.js";
import { Caching } from "./cache.js";
import { Rewriting } from "./rewriting.js";
import { Quota } from "./quota.js";
import { Lifecycle } from "./lifecycle.js";
import { Website } from "./website.js";
import { Replication } from "./replication.js";
import { BucketLock } from "./locks.js";
import { Notifications } from "../targets.js";

const COPIES_MS = 3000;

const ACCESS = [
  ["private", "Private", "Only those with rights to this bucket"],
  ["authenticated-read", "All users", "Everybody with an access key may read and list it"],
  ["public-read", "Public", "Everybody on the network may read and list it, without a key"],
];

// The value, or `none` if there is no such thing yet.
const orNone = (none) => (error) => {
  if (error instanceof Failure && error.status === 404 && error.code !== "NoSuchBucket") return none;
  throw error;
};

const Section = ({ title, children }) => html`<section class="card"><h2>${title}</h2>${children}</section>`;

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

function Copies({ bucket }) {
  const path = bucketPath(bucket, "/copies");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path], COPIES_MS);
  async function save(event) {
    event.preventDefault();
    const copies = Number(new FormData(event.target).get("copies"));
    await call("PUT", path, { copies }).then(() => { found.reload(); notify("The number of copies is changed."); }, failed);
  }
  async function code(event) {
    event.preventDefault();
    const coded = new FormData(event.target).get("coded").trim();
    await call("PUT", path, { coded }).then(() => { found.reload(); notify("The coding is changed."); }, failed);
  }
  return html`
    <${Section} title="Copies or erasure coding">
      <${Waiting} loaded=${found}>${({ copies, coded, converting, disks }) => html`
        ${coded && html`<p>Objects of 1 MiB or more are coded ${coded}. To return to copies, save their number.</p>`}
        <form class="inline" onSubmit=${save} key=${`copies ${copies}`}>
          <label>Each object is stored on <input type="number" name="copies" min="1" max=${Math.max(disks, copies)} required defaultValue=${copies ?? ""} /> of ${plural(disks, "disk")}</label>
          <button type="submit" class="secondary">Save</button>
        </form>
        <form class="inline" onSubmit=${code} key=${`coded ${coded}`}>
          <label>Or with erasure coding <input name="coded" size="8" required placeholder="4+2 or auto" defaultValue=${coded ?? ""} /></label>
          <button type="submit" class="secondary">Set coding</button>
        </form>
        ${copies === 1 && html`<p class="problem"><${Icon} name="alert" /> With a single copy, objects are lost with their disk.</p>`}
        ${converting && html`<p class="soft">Objects that were stored before the last change are being converted.</p>`}
      `}<//>
    <//>
    ${found.data?.rewriting && html`<${Rewriting} progress=${found.data.rewriting} />`}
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
  const users = useLoaded((signal) => (session.root ? userNames(signal) : []), []);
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
          <${PolicyEditor} name="policy" bucket=${bucket} value=${value} onInput=${setText} mayCheck=${session.root} />
          <div class="actions">
            <button disabled=${value === saved} onClick=${save}>Save</button>
            ${value !== saved && html`<button class="secondary" onClick=${() => setText(null)}>Undo</button>`}
            ${value && html`<button class="secondary" onClick=${() => setText("")}>Clear</button>`}
          </div>
          ${session.root && html`<h3>Would this policy allow it?</h3><${Trial} users=${users.data ?? []} bucket=${bucket} document=${value} />`}
        ` : html`
          <p class="soft">None. A policy gives rights to single users, or to parts of the bucket.</p>
          <button class="secondary" onClick=${() => setText(example(bucket))}>Write a policy</button>
        `}
      `}<//>
    <//>
  `;
}

const METHODS = ["GET", "PUT", "POST", "DELETE", "HEAD"];

function OtherSites({ bucket }) {
  const path = s3Path(bucket, "", "cors");
  const [rules, setRules] = useState(null);
  const found = useLoaded(async (signal) => (await call("GET", path, undefined, { signal }).catch(orNone({}))).CORSRule ?? [], [path]);
  const change = (index, part) => setRules((rules ?? found.data).map((rule, at) => (at === index ? { ...rule, ...part } : rule)));
  async function save(event) {
    event.preventDefault();
    const CORSRule = rules.map((rule) => ({ ...rule, AllowedOrigin: rule.AllowedOrigin.map((each) => each.trim()).filter(Boolean) }));
    try {
      await (CORSRule.length ? call("PUT", path, { CORSRule }) : call("DELETE", path));
      setRules(null);
      found.reload();
      notify("The CORS rules are saved.");
    } catch (error) {
      failed(error);
    }
  }
  const add = () => setRules([...(rules ?? found.data), { AllowedOrigin: ["https://"], AllowedMethod: ["GET"], AllowedHeader: ["*"], ExposeHeader: ["ETag"] }]);
  return html`
    <${Section} title="Scripts of other sites (CORS)">
      <${Waiting} loaded=${found}>${(saved) => html`
        <p class="soft">Scripts on these sites may use the bucket. They still need rights to it.</p>
        <form onSubmit=${save}>
          ${(rules ?? saved).map((rule, index) => html`
            <fieldset class="rule">
              <label>Site<input required value=${rule.AllowedOrigin.join(", ")} placeholder="https://www.example.com" spellcheck="false" autocapitalize="off"
                onInput=${(event) => change(index, { AllowedOrigin: event.target.value.split(",") })} /></label>
              <div class="choices" role="group" aria-label="Methods">
                ${METHODS.map((method) => html`
                  <label><input type="checkbox" checked=${rule.AllowedMethod.includes(method)} onChange=${(event) => change(index, {
                    AllowedMethod: METHODS.filter((each) => (each === method ? event.target.checked : rule.AllowedMethod.includes(each))),
                  })} /> ${method}</label>
                `)}
              </div>
              <button type="button" class="quiet" aria-label="Remove this site" onClick=${() => setRules((rules ?? saved).filter((_, at) => at !== index))}><${Icon} name="trash" /></button>
            </fieldset>
          `)}
          <div class="actions">
            <button type="button" class="secondary" onClick=${add}><${Icon} name="plus" /> Add a site</button>
            ${rules && html`<button type="submit">Save</button><button type="button" class="secondary" onClick=${() => setRules(null)}>Undo</button>`}
          </div>
        </form>
      `}<//>
    <//>
  `;
}

export function Settings({ route, session, status }) {
  const bucket = route.name;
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
      </header>
      <${Access} bucket=${bucket} round=${round} onChange=${change} />
      <${Versions} bucket=${bucket} round=${round} />
      <${BucketLock} bucket=${bucket} onChange=${change} />
      <${BucketEncryption} bucket=${bucket} />
      <${Copies} bucket=${bucket} />
      <${Lifecycle} bucket=${bucket} classes=${status.data?.classes} />
      ${session.root && html`<${Notifications} bucket=${bucket} />`}
      <${Replication} bucket=${bucket} />
      <${Section} title="Quota"><${Quota} path=${bucketPath(bucket, "/quota")} kind="bucket" isRoot=${session.root} /><//>
      <${Policy} bucket=${bucket} session=${session} round=${round} onChange=${change} />
      <${Section} title="Website"><${Website} bucket=${bucket} /><//>
      <${Caching} bucket=${bucket} />
      <${OtherSites} bucket=${bucket} />
      <${Section} title="Delete the bucket">
        <div class="inline"><span>It must be empty, also of former versions.</span>
          <button class="danger" onClick=${() => setEnding(true)}>Delete the bucket</button></div>
      <//>
      ${isEnding && html`<${Confirm} title="Delete the bucket" action="Delete" onSubmit=${remove} onClose=${() => setEnding(false)}>The bucket <strong>${bucket}</strong> with its settings will be gone.<//>`}
    </main>
  `;
}
