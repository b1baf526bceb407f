// The Targets page, with the delivery lag of each bucket, and the notification rules in a bucket's settings. Both need
// administrative permissions.

import { html, useState } from "../vendor/preact.js";
import { callApi, queryString } from "../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../parts/dialog.js";
import { Badge, CopyField, Empty, WhenLoaded, useLoaded } from "../parts/fields.js";
import { FolderField } from "../parts/folder_field.js";
import { duration, formatCount, relativeTime } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { notify, notifyError } from "../parts/notices.js";
import { routeUrl } from "../parts/route.js";

const REFRESH_MS = 5000;

const LOSSES = ["encryption", "tags", "lock", "headers"];

const EVENTS = [
  ["s3:ObjectCreated:*", "Created", true],
  ["s3:ObjectRemoved:*", "Deleted", true],
  ["s3:LifecycleExpiration:*", "Expired", true],
  ["s3:LifecycleTransition", "Moved to another class", false],
  ["s3:ObjectRestore:*", "Restored from an archive", false],
  ["s3:ObjectTagging:*", "Tags changed", false],
];

const path = (...names) => `/operator/${names.map(encodeURIComponent).join("/")}`;
const useTargets = () => useLoaded(async (signal) => (await callApi("GET", path("targets"), undefined, { signal })).targets, [], REFRESH_MS);

const State = ({ delivery: { failing, lag, lag_s } }) => html`
  <${Badge} kind=${failing ? "bad" : "good"}>${failing ? "failing" : lag ? "sending" : "up to date"}<//>
  ${lag > 0 && ` ${formatCount(lag)} waiting, the oldest for ${duration(lag_s)}`}
`;

function NewTarget({ onAdded, onClose }) {
  async function add(form) {
    const given = Object.fromEntries([...form].filter(([, value]) => value));
    onAdded(await callApi("POST", path("targets"), { ...given, allow: given.allow ? ["*"] : [] }));
  }
  return html`
    <${FormDialog} title="New target" action="Add the target" onSubmit=${add} onClose=${onClose}>
      <label>Name<input name="name" required maxlength="64" spellcheck="false" autocapitalize="off" /></label>
      <label>URL<input name="url" required placeholder="https://example.com/hook, or kafka://host/topic" spellcheck="false" autocapitalize="off" /></label>
      <p class="muted">To replicate or back up to another store, enter s3+https://host/bucket, with its access key as the user and its secret key as the password.</p>
      <label>User<input name="user" placeholder="Optional" autocomplete="off" spellcheck="false" autocapitalize="off" /></label>
      <label>Password or token<input name="secret" type="password" placeholder="Optional" autocomplete="new-password" /></label>
      <label><input type="checkbox" name="format" value="minio" /> Send events in MinIO's format</label>
      <label><input type="checkbox" name="allow" /> Allow all users to send their buckets' events to this target</label>
    <//>
  `;
}

function Target({ target, onChange }) {
  const [dialog, setDialog] = useState(null);
  const [isTesting, setTesting] = useState(false);
  const [abilities, setAbilities] = useState([]);
  async function test() {
    setTesting(true);
    await callApi("POST", path("targets", target.name, "test")).then(({ ok, error, warning, abilities: found = [] }) => {
      setAbilities(found);
      return ok ? notify(`${target.name} passed the test${warning ? `, but ${warning}` : ""}.`) : notifyError(new Error(error));
    }, notifyError);
    setTesting(false);
  }
  const remove = () => callApi("DELETE", path("targets", target.name) + queryString({ force: true })).then(onChange);
  const allow = (form) => callApi("PUT", path("targets", target.name), { losses: form.getAll("losses") }).then(onChange);
  const skip = () => callApi("POST", path("targets", target.name, "skip"), { bucket: dialog.bucket }).then(onChange);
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
              <td data-name="State"><${State} delivery=${each} /></td>
              <td data-name="Delivered" class="number">${formatCount(each.delivered)}</td>
              <td data-name="Missed" class="number">${formatCount(each.missed)}</td>
              <td data-name="Last error">${each.error ? `${each.error} (${relativeTime(each.error_time)})` : "–"}
                ${each.failing > 0 && html` <button class="link" onClick=${() => setDialog(each)}>Skip the oldest event</button>`}</td>
            </tr>
          `)}</tbody>
        </table>
      `}
      <div class="actions">
        <button class="secondary" aria-busy=${isTesting ? "true" : "false"} disabled=${isTesting} onClick=${test}>Test</button>
        ${target.kind === "s3" && html`<button class="secondary" onClick=${() => setDialog("losses")}>Allow partial replicas</button>`}
        <button class="secondary" onClick=${() => setDialog("remove")}><${Icon} name="trash" /> Remove</button>
      </div>
      ${dialog === "losses" && html`<${FormDialog} title="Allow partial replicas" action="Save" onSubmit=${allow} onClose=${() => setDialog(null)}>
        <fieldset><legend>If this store cannot keep them, replicas may lack their</legend><div class="choices">
          ${LOSSES.map((loss) => html`<label><input type="checkbox" name="losses" value=${loss} defaultChecked=${target.losses?.includes(loss)} /> ${loss}</label>`)}
        </div></fieldset><//>`}
      ${dialog === "remove" && html`<${Confirm} title="Remove the target" action="Remove" onSubmit=${remove} onClose=${() => setDialog(null)}>
        The target <strong>${target.name}</strong> will be removed, together with its notification rules and their undelivered events.<//>`}
      ${dialog?.bucket && html`<${Confirm} title="Skip an event" action="Skip" onSubmit=${skip} onClose=${() => setDialog(null)}>
        The target will never receive the oldest undelivered event of <strong>${dialog.bucket}</strong>.<//>`}
    </section>
  `;
}

export function Targets() {
  const targets = useTargets();
  const [isAdding, setAdding] = useState(false);
  const [secret, setSecret] = useState("");
  const added = (target) => {
    setSecret(target.signing_secret ?? "");
    targets.reload();
  };
  return html`
    <main>
      <header class="title"><h1>Targets</h1><button onClick=${() => setAdding(true)}><${Icon} name="plus" /> New target</button></header>
      <${WhenLoaded} loaded=${targets}>${(found) => (found.length
        ? found.map((target) => html`<${Target} key=${target.name} target=${target} onChange=${targets.reload} />`)
        : html`<${Empty} icon="send" title="No targets"><p>A target is a webhook or a broker for the events of buckets, or another S3 store for replication and backups.</p><//>`)}<//>
      ${isAdding && html`<${NewTarget} onAdded=${added} onClose=${() => setAdding(false)} />`}
      ${secret && !isAdding && html`
        <${Dialog} title="The webhook's secret" onClose=${() => setSecret("")}>
          <p>The webhook verifies the signatures of events with this secret. The secret is shown only once.</p>
          <${CopyField} label="Signing secret" text=${secret} />
        <//>
      `}
    </main>
  `;
}

function NewRule({ targets, onAdd, onClose }) {
  const add = (form) => onAdd({ ...Object.fromEntries(form), events: form.getAll("events"), id: `${form.get("target")}-${Date.now().toString(36)}` });
  return html`
    <${FormDialog} title="New notification" action="Add the notification" onSubmit=${add} onClose=${onClose}>
      <label>Target<select name="target" required>${targets.map(({ name }) => html`<option value=${name}>${name}</option>`)}</select></label>
      <fieldset><legend>Events</legend><div class="choices">
        ${EVENTS.map(([value, text, isDefault]) => html`<label><input type="checkbox" name="events" value=${value} defaultChecked=${isDefault} /> ${text}</label>`)}
      </div></fieldset>
      <${FolderField} />
      <label>Keys that end with<input name="suffix" placeholder="All keys" spellcheck="false" autocapitalize="off" /></label>
    <//>
  `;
}

const describeEvents = (events) => events.map((event) => EVENTS.find(([value]) => value === event)?.[1] ?? event).join(", ");

export function Notifications({ bucket }) {
  const rulesPath = path("notifications", bucket);
  const found = useLoaded((signal) => callApi("GET", rulesPath, undefined, { signal }), [rulesPath]);
  const targets = (useTargets().data ?? []).filter(({ kind }) => kind !== "s3");
  const [isAdding, setAdding] = useState(false);
  const deliveryOf = (rule) => targets.find(({ name }) => name === rule.target)?.buckets.findLast((each) => each.bucket === bucket);
  const remove = ({ id }) => callApi("DELETE", rulesPath + queryString({ id })).then(found.reload, notifyError);
  return html`
    <section class="card">
      <h2>Notifications</h2>
      <${WhenLoaded} loaded=${found}>${({ rules }) => html`
        ${rules.map((rule) => html`
          <div class="inline" key=${rule.id}>
            <span><strong>${rule.target}</strong>: ${describeEvents(rule.events)}${(rule.prefix || rule.suffix) && ` in ${rule.prefix}*${rule.suffix}`}
              ${" "}${deliveryOf(rule) && html`<${State} delivery=${deliveryOf(rule)} />`}</span>
            <button class="quiet" aria-label=${`Remove the notification to ${rule.target}`} onClick=${() => remove(rule)}><${Icon} name="trash" /></button>
          </div>
        `)}
        <div class="inline"><span>${rules.length === 0 && "None. A notification sends an event to a target, such as a webhook or a queue, whenever an object changes."}</span>
          ${targets.length > 0
            ? html`<button class="secondary" onClick=${() => setAdding(true)}><${Icon} name="plus" /> Add a notification</button>`
            : html`<a class="secondary" role="button" href=${routeUrl(["targets"])}>Add a target first</a>`}</div>
      `}<//>
      ${isAdding && html`<${NewRule} targets=${targets} onAdd=${(rule) => callApi("POST", rulesPath, rule).then(found.reload)} onClose=${() => setAdding(false)} />`}
    </section>
  `;
}
