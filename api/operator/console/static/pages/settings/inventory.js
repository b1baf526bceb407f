// The inventories of a bucket: the destination of their reports, the latest report, and the report in progress.

import { html } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { bucketPath, callApi, getter } from "../../parts/api.js";
import { openConfirm, openForm } from "../../parts/dialog.js";
import { WhenLoaded, useCurrent } from "../../parts/fields.js";
import { FolderField, describePrefix } from "../../parts/folder_field.js";
import { FieldError } from "../../parts/form.js";
import { fullTime, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Field, Select, Switch } from "../../parts/inputs.js";
import { routeUrl } from "../../parts/route.js";
import { AddRow, ItemRow } from "../../parts/rows.js";

const REFRESH_MS = 5000;
const ARN = "arn:aws:s3:::";
const FREQUENCIES = ["Daily", "Weekly", ["", "On request"]];

const NEW_INVENTORY = {
  IsEnabled: true,
  Schedule: { Frequency: "Daily" },
  Destination: { S3BucketDestination: { Bucket: ARN, Format: "CSV" } },
  OptionalFields: ["Size", "LastModifiedDate", "ETag", "StorageClass"],
};

function summary({ IncludedObjectVersions, Filter, IsEnabled, Schedule, Destination }) {
  const what = `${IncludedObjectVersions === "All" ? "all versions" : "the objects"}${Filter?.Prefix ? ` ${describePrefix(Filter.Prefix)}` : ""}`;
  return `${what}, ${IsEnabled ? Schedule.Frequency.toLowerCase() : "on request"}, to the bucket ${Destination.S3BucketDestination.Bucket.slice(ARN.length)}`;
}

const placeOf = ({ Bucket, Prefix }) => [Bucket.slice(ARN.length), Prefix].filter(Boolean).join("/");

const inventoryFields = ({ Id, IsEnabled, Schedule, Destination, Filter, IncludedObjectVersions }) => html`
  <${Field} label="Bucket for the reports" name="destination" required value=${placeOf(Destination.S3BucketDestination)} placeholder="reports, or reports/folder" />
  <div class="pair">
    <${Field} label="Name" name="id" required value=${Id ?? "default"} readonly=${Boolean(Id)} maxlength="64" />
    <${Select} label="Reports" name="frequency" value=${IsEnabled ? Schedule.Frequency : ""} options=${FREQUENCIES} />
  </div>
  <${FolderField} initial=${Filter?.Prefix} />
  <${Switch} name="versions" checked=${IncludedObjectVersions === "All"}>Include previous versions and delete markers<//>
`;

// Returns the configuration `before` with the content of the form.
function configurationOf(draft, before) {
  const [target, ...folders] = draft.get("destination").trim().split("/");
  return {
    ...before,
    Id: draft.get("id"),
    IsEnabled: Boolean(draft.get("frequency")),
    Schedule: { Frequency: draft.get("frequency") || before.Schedule.Frequency },
    Destination: { S3BucketDestination: { ...before.Destination.S3BucketDestination, Bucket: ARN + target, Prefix: folders.join("/") || undefined } },
    IncludedObjectVersions: draft.has("versions") ? "All" : "Current",
    Filter: draft.get("prefix") ? { Prefix: draft.get("prefix") } : undefined,
  };
}

export function Inventories({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/inventories");
  const pathOf = (id) => `${path}/${encodeURIComponent(id)}`;
  const found = useCurrent(getter(path), [], REFRESH_MS);
  const find = async (id, signal) => (await getter(path)(signal)).inventories.find((one) => one.configuration.Id === id)?.configuration;
  const save = (draft, before) => callApi("PUT", pathOf(draft.get("id")), configurationOf(draft, before));
  const form = { fieldOf: { NoSuchBucket: "destination" }, notice: "The inventory is saved." };
  const add = () => openForm({
    ...form,
    title: "Add an inventory",
    action: "Add",
    fields: inventoryFields(NEW_INVENTORY),
    async onSubmit(draft) {
      if (await find(draft.get("id"))) throw new FieldError("id", "Another inventory has this name.");
      await save(draft, NEW_INVENTORY);
    },
  });
  const change = (shown) => openForm({
    ...form,
    title: "Change the inventory",
    load: (signal) => find(shown.Id, signal),
    fields: (current) => html`${inventoryFields(current ?? shown)}<p class="muted">After saving, the reports are created with your permissions.</p>`,
    onSubmit: (draft, current) => save(draft, current ?? shown),
  });
  const remove = (id) => openConfirm({
    title: "Remove the inventory", action: "Remove", text: `The inventory ${id} will create no more reports. Its existing reports are kept.`, onSubmit: () => callApi("DELETE", pathOf(id)),
  });
  return html`
    <${WhenLoaded} loaded=${found}>${({ inventories }) => html`
      ${inventories.map(({ configuration, configuration: { Id }, user, running, last, next, error }) => html`
        <div key=${Id}>
          <${ItemRow} name=${`the inventory ${Id}`} mayChange=${mayChange} onChange=${() => change(configuration)} onRemove=${() => remove(Id)}>
            <strong>${Id}</strong>: ${summary(configuration)}, with the permissions of ${user}
          <//>
          <div class="inline"><span class="muted">
            ${last ? html`The <a href=${routeUrl(["buckets", last.manifest.replace(/[^/]*$/, "")])}>report of ${fullTime(last.created)}</a> has ${plural(last.objects, "object")}.` : "There is no report yet."}
            ${running && ` A report is in progress: ${plural(running.objects, "object")} so far.`}
            ${next && ` The next one starts on ${fullTime(next)}.`}</span>
            ${mayChange && html`<${ActionButton} class="secondary" disabled=${Boolean(running)} onRun=${() => callApi("POST", `${pathOf(Id)}/reports`)}>Create a report now<//>`}
          </div>
          ${error && html`<p class="problem"><${Icon} name="alert" /> ${running ? "The report is blocked" : "The latest report has failed"}: ${error}</p>`}
        </div>
      `)}
      <${AddRow} label="Add an inventory" onAdd=${mayChange && add}>${inventories.length === 0 && "No inventory. An inventory report is a CSV list of all objects at one point in time."}<//>
    `}<//>
  `;
}
