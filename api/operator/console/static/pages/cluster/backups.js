// Shows the last successful backup at each destination, and suggests a command if there is no full backup.

import { html } from "../../vendor/preact.js";
import { hasPermission } from "../../parts/api.js";
import { Badge, CopyButton } from "../../parts/fields.js";
import { duration } from "../../parts/format.js";
import { routeUrl } from "../../parts/route.js";

const COMMAND = "trilith backup add FOLDER --full --every 1d";

function contentBadge({ full, outdated, lost_chunks: lost }) {
  if (full) return lost ? ["warn", "incomplete"] : ["good", "full"];
  return ["warn", outdated ? "outdated metadata" : "metadata only"];
}

function Destination({ backup, paused, session }) {
  const { destination, age_s: age, every_s: every, progress, error } = backup;
  const [kind, content] = contentBadge(backup);
  const isBrowsable = backup.full && !destination.includes("://") && hasPermission(session, "RestoreObjects");
  return html`
    <tr>
      <th scope="row" class="break">${isBrowsable ? html`<a href=${routeUrl(["backup"], { destination })} title="Browse this backup and restore objects">${destination}</a>` : destination}</th>
      <td data-name="Last good backup"><span>${age === null ? (backup.dated_ahead ? "of unknown age" : paused ? "none since the restore" : "none yet") : html`${duration(age)} old <${Badge} kind=${kind}>${content}<//>`}</span></td>
      <td data-name="Schedule">${every ? `every ${duration(every)}${paused ? ", paused" : ""}` : "none"}</td>
      <td data-name="Latest run" class="break">${progress === null ? error || (age === null ? "–" : "completed") : html`<progress aria-label="Backup" value=${progress} max="1" />`}</td>
    </tr>
  `;
}

export const Backups = ({ status: { backups, paused }, session }) => backups && html`
  <h2 class="heading">Backups</h2>
  <div class="card">
    ${backups.length > 0 && html`
      <table class="stacked">
        <thead><tr><th scope="col">Destination</th><th scope="col">Last good backup</th><th scope="col">Schedule</th><th scope="col">Latest run</th></tr></thead>
        <tbody>${backups.map((backup) => html`<${Destination} key=${backup.destination} backup=${backup} paused=${paused} session=${session} />`)}</tbody>
      </table>
    `}
    ${!backups.some((one) => one.full || one.every_s || one.progress !== null) && html`
      <p><${Badge} kind="warn">No full backup<//> To create one every day, run this command on a host of the cluster:</p>
      <div class="snippet"><pre class="code" tabindex="0">${COMMAND}</pre><${CopyButton} quiet text=${COMMAND} /></div>
    `}
  </div>
`;
