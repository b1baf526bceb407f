// The notification rules of a bucket, which need administrative permissions.

import { html } from "../../vendor/preact.js";
import { callApi, getter, operatorPath, queryString } from "../../parts/api.js";
import { openConfirm, openForm } from "../../parts/dialog.js";
import { WhenLoaded, useCurrent } from "../../parts/fields.js";
import { FolderField } from "../../parts/folder_field.js";
import { FieldError } from "../../parts/form.js";
import { Checkboxes, Field, Select } from "../../parts/inputs.js";
import { routeUrl } from "../../parts/route.js";
import { AddRow, ItemRow } from "../../parts/rows.js";
import { DeliveryState, useTargets } from "../targets.js";

const EVENTS = [
  ["s3:ObjectCreated:*", "Created"],
  ["s3:ObjectRemoved:*", "Deleted"],
  ["s3:LifecycleExpiration:*", "Expired"],
  ["s3:LifecycleTransition", "Moved to another class"],
  ["s3:ObjectRestore:*", "Restored from an archive"],
  ["s3:ObjectTagging:*", "Tags changed"],
];
const NEW_RULE = { events: EVENTS.slice(0, 3).map(([value]) => value) };

const describeEvents = (events) => events.map((event) => EVENTS.find(([value]) => value === event)?.[1] ?? event).join(", ");

const ruleFields = (rule, targets) => html`
  <${Select} label="Target" name="target" required value=${rule.target} options=${[...new Set([...targets.map(({ name }) => name), rule.target])].filter(Boolean)} />
  <${Checkboxes} legend="Events" name="events" values=${rule.events} options=${EVENTS} />
  <${FolderField} initial=${rule.prefix} />
  <${Field} label="Keys that end with" name="suffix" value=${rule.suffix} placeholder="All keys" />
`;

export function Notifications({ bucket, mayChange }) {
  const path = operatorPath("notifications", bucket);
  const found = useCurrent(getter(path));
  const loaded = useTargets();
  const targets = (loaded.data ?? []).filter(({ kind }) => kind !== "s3");
  const deliveryOf = (rule) => targets.find(({ name }) => name === rule.target)?.buckets.findLast((each) => each.bucket === bucket);
  function save(draft, id) {
    if (!draft.has("events")) throw new FieldError("events", "Choose at least one event.");
    return callApi("POST", path, { ...Object.fromEntries(draft), events: draft.getAll("events"), id });
  }
  function add() {
    const stamp = Date.now().toString(36); // the same for each attempt, so that trying again adds no second rule
    openForm({ title: "New notification", action: "Add the notification", fields: ruleFields(NEW_RULE, targets), onSubmit: (draft) => save(draft, `${draft.get("target")}-${stamp}`) });
  }
  const change = (rule) => openForm({
    title: "Change the notification",
    load: async (signal) => (await getter(path)(signal)).rules.find(({ id }) => id === rule.id),
    fields: (current) => ruleFields(current ?? rule, targets),
    onSubmit: (draft) => save(draft, rule.id),
  });
  const remove = ({ id, target }) => openConfirm({
    title: "Remove the notification", action: "Remove", text: `The target ${target} will no longer receive these events.`, onSubmit: () => callApi("DELETE", path + queryString({ id })),
  });
  return html`
    <${WhenLoaded} loaded=${found}>${({ rules }) => html`
      ${rules.map((rule) => html`
        <${ItemRow} key=${rule.id} name=${`the notification to ${rule.target}`} mayChange=${mayChange} onChange=${() => change(rule)} onRemove=${() => remove(rule)}>
          <strong>${rule.target}</strong>: ${describeEvents(rule.events)}${(rule.prefix || rule.suffix) && ` in ${rule.prefix}*${rule.suffix}`}
          ${" "}${deliveryOf(rule) && html`<${DeliveryState} delivery=${deliveryOf(rule)} isStale=${Boolean(loaded.error)} />`}
        <//>
      `)}
      <${AddRow} label="Add a notification" onAdd=${mayChange && targets.length > 0 && add}>
        ${rules.length === 0 && "None. A notification sends an event to a target, such as a webhook or a queue, whenever an object changes. "}
        ${mayChange && loaded.data && !targets.length && html`<a href=${routeUrl(["targets"])}>Add a target first</a>`}
      <//>
    `}<//>
  `;
}
