// The quotas of a bucket and of a user: usage against each limit, and the form that changes the limits.

import { html, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { WhenLoaded, useLoaded } from "../../parts/fields.js";
import { formatSize, plural } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";

const GIB = 2 ** 30;

const Used = ({ text, used, most }) => html`<span>${text} <progress aria-label=${text} value=${used} max=${most} /></span>`;

function Usage({ quota: { kind, name, bytes, bytes_max: bytesMax, objects, objects_max: objectsMax, upload_bytes: inUploads } }) {
  const where = kind === "user" ? ` in all buckets of ${name}` : "";
  const uploads = inUploads ? `, of which ${formatSize(inUploads)} in unfinished uploads` : "";
  return html`
    ${bytesMax && html`<${Used} text=${`${formatSize(bytes)} of ${formatSize(bytesMax)}${where}${uploads}`} used=${bytes} most=${bytesMax} />`}
    ${objectsMax && html`<${Used} text=${`${objects.toLocaleString()} of ${plural(objectsMax, "object")}${where}`} used=${objects} most=${objectsMax} />`}
  `;
}

// Shows the quotas that the API returns at `path`. The form edits the quota whose kind is `kind`.
export function Quota({ path, kind, mayChange }) {
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  const own = found.data?.quotas.find((quota) => quota.kind === kind);
  async function save(form) {
    const limit = (name, unit) => (form.get(name) ? Math.round(Number(form.get(name)) * unit) : null);
    await callApi("PUT", path, { bytes_max: limit("gib", GIB), objects_max: limit("objects", 1) });
    found.reload();
    notify("The quota is saved.");
  }
  return html`
    <${WhenLoaded} loaded=${found}>${({ quotas }) => html`
      <div class="inline">
        <span>${quotas.length ? quotas.map((quota) => html`<${Usage} quota=${quota} />`) : "No limit."}</span>
        ${mayChange && html`<button class="secondary" onClick=${() => setEditing(true)}>Set the quota</button>`}
      </div>
      ${isEditing && html`
        <${FormDialog} title="Quota" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
          <div class="pair">
            <label>Maximum size (GiB)<input type="number" name="gib" min="0" step="any" placeholder="No limit" defaultValue=${own?.bytes_max ? own.bytes_max / GIB : ""} /></label>
            <label>Maximum number of objects<input type="number" name="objects" min="1" placeholder="No limit" defaultValue=${own?.objects_max ?? ""} /></label>
          </div>
        <//>
      `}
    `}<//>
  `;
}
