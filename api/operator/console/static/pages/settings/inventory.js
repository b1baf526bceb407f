// The inventories of a bucket: the destination of their reports, the latest report, and the report in progress.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi } from "../../parts/api.js";
import { Confirm, FormDialog } from "../../parts/dialog.js";
import { Section, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { FolderField, describePrefix } from "../../parts/folder_field.js";
import { fullTime, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { notify, notifyError } from "../../parts/notices.js";
import { routeUrl } from "../../parts/route.js";

const ARN = "arn:aws:s3:::";

function summary({ IncludedObjectVersions, Filter, IsEnabled, Schedule, Destination }) {
  const what = `${IncludedObjectVersions === "All" ? "all versions" : "the objects"}${Filter?.Prefix ? ` ${describePrefix(Filter.Prefix)}` : ""}`;
  return `${what}, ${IsEnabled ? Schedule.Frequency.toLowerCase() : "on request"}, to the bucket ${Destination.S3BucketDestination.Bucket.slice(ARN.length)}`;
}

function configurationOf(form) {
  const [target, ...folders] = form.get("destination").trim().split("/");
  return {
    Id: form.get("id"),
    IsEnabled: Boolean(form.get("frequency")),
    Schedule: { Frequency: form.get("frequency") || "Daily" },
    Destination: { S3BucketDestination: { Bucket: ARN + target, Prefix: folders.join("/"), Format: "CSV" } },
    IncludedObjectVersions: form.has("versions") ? "All" : "Current",
    OptionalFields: ["Size", "LastModifiedDate", "ETag", "StorageClass"],
    ...(form.get("prefix") && { Filter: { Prefix: form.get("prefix") } }),
  };
}

export function Inventories({ bucket }) {
  const path = bucketPath(bucket, "/inventories");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path], 5000);
  const [isAdding, setAdding] = useState(false);
  const [removing, setRemoving] = useState(null);
  const change = (method, id, rest, body) => callApi(method, `${path}/${encodeURIComponent(id)}${rest}`, body).finally(found.reload);
  async function add(form) {
    if (found.data.inventories.some((one) => one.configuration.Id === form.get("id"))) throw new Error("Another inventory has this name.");
    await change("PUT", form.get("id"), "", configurationOf(form));
    notify("The inventory is saved.");
  }
  return html`
    <${Section} title="Inventory">
      <${WhenLoaded} loaded=${found}>${({ inventories }) => html`
        ${inventories.map(({ configuration, configuration: { Id }, user, running, last, next, error }) => html`
          <div key=${Id}>
            <div class="inline">
              <span><strong>${Id}</strong>: ${summary(configuration)}, with the permissions of ${user}</span>
              <button class="quiet" aria-label=${`Remove the inventory ${Id}`} onClick=${() => setRemoving(Id)}><${Icon} name="trash" /></button>
            </div>
            <div class="inline"><span class="muted">
              ${last ? html`The <a href=${routeUrl(["buckets", last.manifest.replace(/[^/]*$/, "")])}>report of ${fullTime(last.created)}</a> has ${plural(last.objects, "object")}.` : "There is no report yet."}
              ${running && ` A report is in progress: ${plural(running.objects, "object")} so far.`}
              ${next && ` The next one starts on ${fullTime(next)}.`}</span>
              <button class="secondary" disabled=${Boolean(running)} onClick=${() => change("POST", Id, "/reports").catch(notifyError)}>Create a report now</button>
            </div>
            ${error && html`<p class="problem"><${Icon} name="alert" /> ${running ? "The report is blocked" : "The latest report has failed"}: ${error}</p>`}
          </div>
        `)}
        <div class="inline"><span>${inventories.length === 0 && "No inventory. An inventory report is a CSV list of all objects at one point in time."}</span>
          <button class="secondary" onClick=${() => setAdding(true)}><${Icon} name="plus" /> Add an inventory</button></div>
      `}<//>
      ${isAdding && html`
        <${FormDialog} title="Add an inventory" action="Add" onSubmit=${add} onClose=${() => setAdding(false)}>
          <label>Bucket for the reports<input name="destination" required placeholder="reports, or reports/folder" spellcheck="false" autocapitalize="off" /></label>
          <div class="pair">
            <label>Name<input name="id" required defaultValue="default" maxlength="64" spellcheck="false" autocapitalize="off" /></label>
            <label>Reports<select name="frequency"><option>Daily</option><option>Weekly</option><option value="">On request</option></select></label>
          </div>
          <${FolderField} />
          <label><input type="checkbox" name="versions" /> Include previous versions and delete markers</label>
        <//>
      `}
      ${removing && html`<${Confirm} title="Remove the inventory" action="Remove" onSubmit=${() => change("DELETE", removing, "")} onClose=${() => setRemoving(null)}>
        The inventory ${removing} will create no more reports. Its existing reports are kept.<//>`}
    <//>
  `;
}
