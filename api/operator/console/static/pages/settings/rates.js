// The rate limits of a bucket or a user, and the form that changes them.

import { html } from "../../vendor/preact.js";
import { callApi, getter } from "../../parts/api.js";
import { formatSize } from "../../parts/format.js";
import { LimitField, readLimit } from "../../parts/limit_field.js";
import { SettingRow } from "../../parts/rows.js";

const MIB = 2 ** 20;

function describeLimits({ requests_per_s: requests, bytes_per_s: bytes }) {
  const limits = [requests && `${requests.toLocaleString()} request${requests === 1 ? "" : "s"}`, bytes && formatSize(bytes)].filter(Boolean);
  return limits.length ? `At most ${limits.join(" and ")} per second.` : "No limit.";
}

export function RateLimits({ path, mayChange }) {
  const form = {
    title: "Rate limits",
    fields: (limits) => html`
      <div class="pair">
        <${LimitField} label="Requests per second" name="requests" value=${limits.requests_per_s} />
        <${LimitField} label="MiB per second" name="mib" unit=${MIB} min="0.0625" value=${limits.bytes_per_s} />
      </div>
    `,
    onSubmit: (draft) => callApi("PUT", path, { requests_per_s: readLimit(draft, "requests"), bytes_per_s: readLimit(draft, "mib", MIB) }),
    notice: "The rate limits are saved.",
  };
  return html`<${SettingRow} load=${getter(path)} label="Set rate limits" form=${mayChange && form}>${describeLimits}<//>`;
}
