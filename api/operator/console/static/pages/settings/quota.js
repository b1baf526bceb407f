// The quotas of a bucket and of a user: usage against each limit, and the form that changes the limits.

import { html } from "../../vendor/preact.js";
import { callApi, getter } from "../../parts/api.js";
import { formatSize, plural } from "../../parts/format.js";
import { LimitField, readLimit } from "../../parts/limit_field.js";
import { SettingRow } from "../../parts/rows.js";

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
  function limitsOf({ quotas }) {
    const own = quotas.find((quota) => quota.kind === kind);
    return { bytes: own?.bytes_max, objects: own?.objects_max };
  }
  const form = {
    title: "Quota",
    edited: limitsOf,
    fields: (found) => html`
      <div class="pair">
        <${LimitField} label="Maximum size (GiB)" name="gib" unit=${GIB} value=${limitsOf(found).bytes} />
        <${LimitField} label="Maximum number of objects" name="objects" value=${limitsOf(found).objects} />
      </div>
    `,
    onSubmit: (draft) => callApi("PUT", path, { bytes_max: readLimit(draft, "gib", GIB), objects_max: readLimit(draft, "objects") }),
    notice: "The quota is saved.",
  };
  return html`
    <${SettingRow} load=${getter(path)} label="Set the quota" form=${mayChange && form}>
      ${({ quotas }) => (quotas.length ? quotas.map((quota) => html`<${Usage} quota=${quota} />`) : "No limit.")}
    <//>
  `;
}
