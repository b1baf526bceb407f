// The rate limits of a bucket or a user, and the form that changes them.

import { html, useState } from "../../vendor/preact.js";
import { call } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { size } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";

const MIB = 2 ** 20;

function inWords(requests, bytes) {
  const limits = [requests && `${requests.toLocaleString()} request${requests === 1 ? "" : "s"}`, bytes && size(bytes)].filter(Boolean);
  return limits.length ? `At most ${limits.join(" and ")} a second.` : "Any rate is allowed.";
}

export function RateLimits({ path, mayChange }) {
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function save(form) {
    const limit = (name, unit) => (form.get(name) ? Math.round(Number(form.get(name)) * unit) : null);
    await call("PUT", path, { requests_per_s: limit("requests", 1), bytes_per_s: limit("mib", MIB) });
    found.reload();
    notify("The rate limits are changed.");
  }
  return html`
    <${Waiting} loaded=${found}>${({ requests_per_s: requests, bytes_per_s: bytes }) => html`
      <div class="inline">
        <span>${inWords(requests, bytes)}</span>
        ${mayChange && html`<button class="secondary" onClick=${() => setEditing(true)}>Limit the rates</button>`}
      </div>
      ${isEditing && html`
        <${FormDialog} title="Rate limits" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
          <div class="pair">
            <label>Requests a second<input type="number" name="requests" min="1" placeholder="No limit" defaultValue=${requests ?? ""} /></label>
            <label>MiB a second<input type="number" name="mib" min="0.0625" step="any" placeholder="No limit" defaultValue=${bytes ? bytes / MIB : ""} /></label>
          </div>
        <//>
      `}
    `}<//>
  `;
}
