// Shows the state and the lag of each standby. A standby shows itself.

import { html } from "../../vendor/preact.js";
import { Badge } from "../../parts/fields.js";
import { duration, formatSize } from "../../parts/format.js";

export const Standbys = ({ status: { standbys, role } }) => standbys?.length > 0 && html`
  <h2 class="heading">Standbys</h2>
  <div class="card">
    ${role === "standby" && html`<p>This server is a standby of ${standbys[0].primary}. It serves no clients until it is promoted.</p>`}
    <table class="stacked">
      <thead><tr><th scope="col">Name</th><th scope="col">State</th><th scope="col">Lag</th><th scope="col">To fetch</th></tr></thead>
      <tbody>${standbys.map((one) => html`
        <tr key=${one.name}>
          <th scope="row" class="break">${one.name}</th>
          <td data-name="State"><span><${Badge} kind=${one.state === "current" ? "good" : "warn"}>${one.state}<//></span></td>
          <td data-name="Lag">${one.lag_s === null ? "unknown" : duration(one.lag_s)}</td>
          <td data-name="To fetch">${one.lag_bytes === null ? "–" : formatSize(one.lag_bytes)}</td>
        </tr>
      `)}</tbody>
    </table>
  </div>
`;
