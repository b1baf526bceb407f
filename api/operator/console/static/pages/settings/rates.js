// The rate limits of a bucket or a user, and the form that changes them.

import { html, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { WhenLoaded, useLoaded } from "../../parts/fields.js";
import { formatSize } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";

const MIB = 2 ** 20;

function describeLimits(requests, bytes) {
  const limits = [requests && `${requests.toLocaleString()} request${requests === 1 ? "" : "s"}`, bytes && formatSize(bytes)].filter(Boolean);
  return limits.length ? `At most ${limits.join(" and ")} per second.` : "No limit.";
}

export function RateLimits({ path, mayChange }) {
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function save(form) {
    const limit = (name, unit) => (form.get(name) ? Math.round(Number(form.get(name)) * unit) : null);
    await callApi("PUT", path, { requests_per_s: limit("requests", 1), bytes_per_s: limit("mib", MIB) });
    found.reload();
    notify("The rate limits are saved.");
  }
  return html`
    <${WhenLoaded} loaded=${found}>${({ requests_per_s: requests, bytes_per_s: bytes }) => html`
      <div class="inline">
        <span>${describeLimits(requests, bytes)}</span>
        ${mayChange && html`<button class="secondary" onClick=${() => setEditing(true)}>Set rate limits</button>`}
      </div>
      ${isEditing && html`
        <${FormDialog} title="Rate limits" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
          <div class="pair">
            <label>Requests per second<input type="number" name="requests" min="1" placeholder="No limit" defaultValue=${requests ?? ""} /></label>
            <label>MiB per second<input type="number" name="mib" min="0.0625" step="any" placeholder="No limit" defaultValue=${bytes ? bytes / MIB : ""} /></label>
          </div>
        <//>
      `}
    `}<//>
  `;
}
