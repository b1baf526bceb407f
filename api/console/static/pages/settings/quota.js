// The quotas of a bucket and of a user: usage against each limit, and the form that changes the limits.

import { html } from "../../vendor/preact.js";
import { call } from "../../parts/api.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { size } from "../../parts/format.js";
import { failed, notify } from "../../parts/notices.js";

const GIB = 2 ** 30;

const Used = ({ text, used, most }) => html`<p>${text} <progress aria-label=${text} value=${used} max=${most} /></p>`;

function Usage({ quota: { kind, name, bytes, bytes_max: bytesMax, objects, objects_max: objectsMax, upload_bytes: inUploads } }) {
  const where = kind === "user" ? ` in all buckets of ${name}` : "";
  const uploads = inUploads ? `, of which ${size(inUploads)} in unfinished uploads` : "";
  return html`
    ${bytesMax && html`<${Used} text=${`${size(bytes)} of ${size(bytesMax)}${where}${uploads}`} used=${bytes} most=${bytesMax} />`}
    ${objectsMax && html`<${Used} text=${`${objects.toLocaleString()} of ${objectsMax.toLocaleString()} objects${where}`} used=${objects} most=${objectsMax} />`}
  `;
}

// `path` answers with the quotas that apply, and its own is the one of `kind`. Only root may change it.
export function Quota({ path, kind, isRoot }) {
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path]);
  async function save(event) {
    event.preventDefault();
    const form = new FormData(event.target);
    const limit = (name, unit) => (form.get(name) ? Math.round(Number(form.get(name)) * unit) : null);
    const change = { bytes_max: limit("gib", GIB), objects_max: limit("objects", 1) };
    await call("PUT", path, change).then(() => { found.reload(); notify("The quota is changed."); }, failed);
  }
  return html`
    <${Waiting} loaded=${found}>${({ quotas }) => {
      const own = quotas.find((quota) => quota.kind === kind);
      return html`
        ${quotas.length ? quotas.map((quota) => html`<${Usage} quota=${quota} />`) : html`<p class="soft">No limit.</p>`}
        ${isRoot && html`
          <form class="inline" onSubmit=${save}>
            <label>At most GiB <input type="number" name="gib" min="0" step="any" defaultValue=${own?.bytes_max ? own.bytes_max / GIB : ""} /></label>
            <label>At most objects <input type="number" name="objects" min="1" defaultValue=${own?.objects_max ?? ""} /></label>
            <button type="submit" class="secondary">Set the quota</button>
          </form>
        `}
      `;
    }}<//>
  `;
}
