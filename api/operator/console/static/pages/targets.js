// The Targets page: the webhooks, brokers and stores that the cluster sends to, with the delivery lag of each bucket.

import { html, useState } from "../vendor/preact.js";
import { ActionButton } from "../parts/action.js";
import { callApi, getter, hasPermission, operatorPath, queryString } from "../parts/api.js";
import { SecretDialog, openConfirm, openDialog, openForm } from "../parts/dialog.js";
import { Badge, CopyField, Empty, WhenLoaded, useCurrent } from "../parts/fields.js";
import { duration, formatCount, relativeTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { Checkboxes, Field, Switch, splitList } from "../parts/inputs.js";
import { LimitField, readLimit } from "../parts/limit_field.js";
import { notify } from "../parts/notices.js";
import { routeUrl } from "../parts/route.js";

const REFRESH_MS = 5000;
const MIB = 2 ** 20;
const LOSSES = ["encryption", "tags", "lock", "headers"];

const loadTargets = async (signal) => (await getter(operatorPath("targets"))(signal)).targets;

export const useTargets = () => useCurrent(loadTargets, [], REFRESH_MS);

// With `isStale`, the latest reload has failed.
export const DeliveryState = ({ delivery: { failing, lag, lag_s }, isStale }) => (isStale ? html`<${Badge}>unknown<//>` : html`
  <${Badge} kind=${failing ? "bad" : "good"}>${failing ? "failing" : lag ? "sending" : "up to date"}<//>
  ${lag > 0 && ` ${formatCount(lag)} waiting, the oldest for ${duration(lag_s)}`}
`);

// ---- adding and changing

// Returns the settings of a target as the server accepts them. The server never returns the password.
const settingsOf = ({ url = "", user = "", allow = ["root"], format = "aws", region = "", bytes_per_s = 0, losses = [] }) => ({ url, user, allow, format, region, bytes_per_s, losses });

function TargetFields({ target }) {
  const { url, user, allow, format, region, bytes_per_s: rate, losses } = settingsOf(target);
  const [isStore, setStore] = useState(target.kind === "s3");
  return html`
    ${!target.name && html`<${Field} label="Name" name="name" required maxlength="64" />`}
    <${Field} label="URL" name="url" required value=${url} placeholder="https://example.com/hook, or kafka://host/topic" onInput=${(event) => setStore(/^s3\+/i.test(event.target.value))}
      hint="To replicate or back up to another store, enter s3+https://host/bucket, with its access key as the user and its secret key as the password." />
    <${Field} label="User" name="user" value=${user} placeholder="Optional" autocomplete="off" />
    <${Field} label="Password or token" name="secret" type="password" placeholder=${target.name ? "Unchanged" : "Optional"} autocomplete="new-password" />
    ${target.name && !isStore && html`<${Switch} name="forget">Remove the stored password or token<//>`}
    <${Field} label="Users whose buckets may use this target" name="allow" value=${allow.join(", ")} hint="Enter * for all users." />
    ${isStore ? html`
      <div class="pair">
        <${Field} label="Region" name="region" value=${region} placeholder="Optional" />
        <${LimitField} label="MiB per second" name="mib" unit=${MIB} value=${rate} />
      </div>
      <${Checkboxes} legend="If this store cannot keep them, replicas may lack their" name="losses" values=${losses} options=${LOSSES} />
    ` : html`<${Switch} name="minio" checked=${format === "minio"}>Send events in MinIO's format<//>`}
  `;
}

// Returns the settings that the form has changed. The server keeps the others.
function changesOf(draft, target) {
  const typed = {
    url: draft.get("url").trim(),
    user: draft.get("user").trim(),
    allow: splitList(draft.get("allow")),
    ...(draft.has("region")
      ? { region: draft.get("region").trim(), bytes_per_s: readLimit(draft, "mib", MIB) ?? 0, losses: draft.getAll("losses") }
      : { format: draft.has("minio") ? "minio" : "aws" }),
    ...((draft.get("secret") || draft.has("forget")) && { secret: draft.get("secret") }),
  };
  const before = settingsOf(target);
  return Object.fromEntries(Object.entries(typed).filter(([name, value]) => JSON.stringify(value) !== JSON.stringify(before[name])));
}

const showSigningSecret = ({ signing_secret: secret }) => secret && openDialog(SecretDialog, {
  title: "The webhook's secret",
  children: html`
    <p>The webhook verifies the signatures of events with this secret. The secret is shown only once.</p>
    <${CopyField} label="Signing secret" text=${secret} />
  `,
});

const TARGET_FORM = { fieldOf: { TargetExists: "name", NoSuchUser: "allow", MissingExtra: "url" }, onDone: showSigningSecret };

const addTarget = () => openForm({
  ...TARGET_FORM,
  title: "New target",
  action: "Add the target",
  fields: html`<${TargetFields} target=${{}} />`,
  onSubmit: (draft) => callApi("POST", operatorPath("targets"), { name: draft.get("name").trim(), ...changesOf(draft, {}) }),
});

const changeTarget = (name) => openForm({
  ...TARGET_FORM,
  title: "Change the target",
  async load(signal) {
    const target = (await loadTargets(signal)).find((one) => one.name === name);
    if (!target) throw new Error(`The target ${name} was removed.`);
    return target;
  },
  edited: settingsOf,
  fields: (target) => html`<${TargetFields} target=${target} />`,
  onSubmit: (draft, target) => callApi("PUT", operatorPath("targets", name), changesOf(draft, target)),
  notice: "The target is saved.",
});

const removeTarget = (name) => openConfirm({
  title: "Remove the target",
  action: "Remove",
  text: html`The target <strong>${name}</strong> will be removed, together with its notification rules and their undelivered events.`,
  onSubmit: () => callApi("DELETE", operatorPath("targets", name) + queryString({ force: true })),
});

const skipEvent = (name, bucket) => openConfirm({
  title: "Skip an event",
  action: "Skip",
  text: html`The target will never receive the oldest undelivered event of <strong>${bucket}</strong>.`,
  onSubmit: () => callApi("POST", operatorPath("targets", name, "skip"), { bucket }),
});

// ---- the page

function Target({ target, mayChange, isStale }) {
  const [abilities, setAbilities] = useState([]);
  async function test() {
    const { ok, error, warning, abilities: found = [] } = await callApi("POST", operatorPath("targets", target.name, "test"));
    setAbilities(found);
    if (!ok) throw new Error(error);
    notify(`${target.name} passed the test${warning ? `, but ${warning}` : ""}.`);
  }
  return html`
    <section class="card">
      <h2>${target.name} <${Badge}>${target.kind}<//></h2>
      <${CopyField} label="URL" text=${target.url} />
      <${CopyField} label="ARN" text=${target.arn} />
      ${target.format === "minio" && html`<p>This target receives events in MinIO's format.</p>`}
      ${target.losses && html`<p>Replicas may lack: ${target.losses.join(", ")}.</p>`}
      ${abilities.map(({ name, works, note }) => html`
        <p key=${name}>${name} <${Badge} kind=${{ true: "good", false: "bad" }[works]}>${{ true: "yes", false: "no" }[works] ?? "unknown"}<//> <small class="muted">${note}</small></p>
      `)}
      ${target.buckets.length > 0 && html`
        <table class="stacked">
          <thead><tr><th scope="col">Bucket</th><th scope="col">State</th><th scope="col" class="number">Delivered</th><th scope="col" class="number">Missed</th><th scope="col">Last error</th></tr></thead>
          <tbody>${target.buckets.map((each) => html`
            <tr>
              <th scope="row"><a href=${routeUrl(["settings", each.bucket])}>${each.bucket}</a></th>
              <td data-name="State"><${DeliveryState} delivery=${each} isStale=${isStale} /></td>
              <td data-name="Delivered" class="number">${formatCount(each.delivered)}</td>
              <td data-name="Missed" class="number">${formatCount(each.missed)}</td>
              <td data-name="Last error">${each.error ? `${each.error} (${relativeTime(each.error_time)})` : "–"}
                ${mayChange && each.failing > 0 && html` <button class="link" onClick=${() => skipEvent(target.name, each.bucket)}>Skip the oldest event</button>`}</td>
            </tr>
          `)}</tbody>
        </table>
      `}
      ${mayChange && html`
        <div class="actions">
          <${ActionButton} class="secondary" onRun=${test}>Test<//>
          <button class="secondary" aria-label=${`Change ${target.name}`} onClick=${() => changeTarget(target.name)}>Change</button>
          <button class="secondary" aria-label=${`Remove ${target.name}`} onClick=${() => removeTarget(target.name)}><${Icon} name="trash" /> Remove</button>
        </div>
      `}
    </section>
  `;
}

export function Targets({ session }) {
  const targets = useTargets();
  const mayChange = hasPermission(session, "ManageTargets");
  return html`
    <main>
      <header class="title"><h1>Targets</h1>${mayChange && html`<button onClick=${addTarget}><${Icon} name="plus" /> New target</button>`}</header>
      <${WhenLoaded} loaded=${targets}>${(found) => (found.length
        ? found.map((target) => html`<${Target} key=${target.name} target=${target} mayChange=${mayChange} isStale=${Boolean(targets.error)} />`)
        : html`<${Empty} icon="send" title="No targets"><p>A target is a webhook or a broker for the events of buckets, or another S3 store for replication and backups.</p><//>`)}<//>
    </main>
  `;
}
