// The table of backups on the overview, and the Backups page, which starts and schedules backups and lists their runs.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { callApi, getter, hasPermission, postLongRunning } from "../../parts/api.js";
import { openDialog } from "../../parts/dialog.js";
import { Badge, Empty, Problem, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { duration, formatSize, fullTime, plural, relativeTime, toSentence } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { routeUrl } from "../../parts/route.js";
import { ADD_PATH, FirstBackup, PASSWORD_PATH, SCHEDULES_PATH, ScheduleDialog, describeInterval, openPasswordForm, openRemoval } from "./backup_forms.js";

const POLL_MS = 3000;

function contentBadge({ full, outdated, lost_chunks: lost }) {
  if (full) return lost ? ["warn", "incomplete"] : ["good", "full"];
  return ["warn", outdated ? "outdated metadata" : "metadata only"];
}

function LastGood({ backup, paused }) {
  const [kind, content] = contentBadge(backup);
  if (backup.age_s === null) return html`<span>${backup.dated_ahead ? "of unknown age" : paused ? "none since the restore" : "none yet"}</span>`;
  return html`<span>${duration(backup.age_s)} old <${Badge} kind=${kind}>${content}<//></span>`;
}

const LatestRun = ({ backup: { age_s: age, progress, error } }) =>
  (progress === null ? error || (age === null ? "–" : "completed") : html`<progress aria-label="Backup" value=${progress} max="1" />`);

const describeSchedule = (every, paused) => (every ? `${describeInterval(every)}${paused ? ", paused" : ""}` : "none");

const describeKept = ({ keep }) => `, keeping ${keep ? `the newest ${plural(keep, "run")}` : "all runs"}`;

const hasGoodRun = ({ age_s: age, dated_ahead: isAhead }) => age !== null || isAhead;

// The server can open a folder or a target. A URL needs credentials that only the command had.
const canOpen = ({ full, destination }) => full && !destination.includes("://");

export const BackupSummary = ({ status: { backups, paused }, session }) => backups && html`
  <h2 class="heading">Backups</h2>
  <div class="card">
    ${backups.length > 0 && html`
      <table class="stacked">
        <thead><tr><th scope="col">Destination</th><th scope="col">Last good backup</th><th scope="col">Schedule</th><th scope="col">Latest run</th></tr></thead>
        <tbody>${backups.map((backup) => html`
          <tr key=${backup.destination}>
            <th scope="row" class="break"><a href=${routeUrl(["backups"])}>${backup.destination}</a></th>
            <td data-name="Last good backup"><${LastGood} backup=${backup} paused=${paused} /></td>
            <td data-name="Schedule">${describeSchedule(backup.every_s, paused)}</td>
            <td data-name="Latest run" class="break"><${LatestRun} backup=${backup} /></td>
          </tr>
        `)}</tbody>
      </table>
    `}
    ${!backups.some((one) => one.full || one.every_s || one.progress !== null) && html`
      <div class="inline">
        <span><${Badge} kind="warn">No full backup<//> Only a backup protects your data against the loss of the whole cluster.</span>
        ${hasPermission(session, "ManageBackups") && html`<a href=${routeUrl(["backups"])}>Set up a backup</a>`}
      </div>
    `}
  </div>
`;

// Lists the runs at a destination. It reads the destination again whenever `version` changes.
function Runs({ destination, version, mayRestore }) {
  const loaded = useLoaded((signal) => postLongRunning("/operator/backups/runs", { destination }, signal), [destination, version]);
  return html`
    <${WhenLoaded} loaded=${loaded}>${({ runs, unreadable }) => html`
      ${unreadable.length > 0 && html`<${Problem} text=${`These runs cannot be read: ${unreadable.join(", ")}`} />`}
      <table class="stacked">
        <thead><tr><th scope="col">Run</th><th scope="col">State</th><th scope="col">Content</th><th scope="col">Sent</th><td /></tr></thead>
        <tbody>${[...runs].reverse().map((run) => html`
          <tr key=${run.name}>
            <th scope="row">${fullTime(run.time)}</th>
            <td data-name="State"><${Badge} kind=${run.whole ? "good" : "warn"}>${run.whole ? "complete" : "incomplete"}<//></td>
            <td data-name="Content">${formatSize(run.content_bytes)}</td>
            <td data-name="Sent">${formatSize(run.sent_bytes)}</td>
            <td class="buttons">${mayRestore && html`<a href=${routeUrl(["backup"], { destination, run: run.name })}>Browse and restore</a>`}</td>
          </tr>
        `)}</tbody>
      </table>
    `}<//>
  `;
}

// Shows the result of the latest backup that was started in the console of this host.
const LatestResult = ({ latest: { outcome, error, began_ms: began } }) => html`
  ${error && html`<${Problem} text=${`${toSentence(error)} This run was started ${relativeTime(began)}`} />`}
  ${outcome?.problems.map((text) => html`<${Problem} text=${text} />`)}
  ${outcome?.notes.map((text) => html`<${Problem} kind="warn" text=${text} />`)}
`;

function Destination({ backup, schedule, latest, paused, session, asksPassword }) {
  const [areRunsShown, setRunsShown] = useState(false);
  const { destination } = backup;
  const isManager = hasPermission(session, "ManageBackups");
  const [mayManage, mayRestore] = [isManager, hasPermission(session, "RestoreObjects")].map((isAllowed) => isAllowed && canOpen(backup));
  const isRunning = backup.progress !== null || Boolean(latest?.running);
  // The cluster keeps a schedule once the first run has finished. Until then, only the request for that run has it.
  const isUnfinished = !hasGoodRun(backup) && !schedule;
  const pending = isUnfinished && latest?.request;
  const mayContinue = isUnfinished && isManager && (destination.startsWith("target:") || (session.root && destination.startsWith("/")));
  const button = (text, onClick) => html`<button class="secondary" onClick=${onClick}>${text}</button>`;
  return html`
    <section class="card backup" aria-label=${destination}>
      <header>
        <h2 class="break">${destination}</h2>
        <div class="actions">
          ${mayRestore && html`<a role="button" class="secondary" href=${routeUrl(["backup"], { destination })}>Restore objects</a>`}
          ${(mayManage || (schedule && isManager)) && button("Change the schedule", () => openDialog(ScheduleDialog, { destination }))}
          ${latest?.running && html`<${ActionButton} class="secondary" onRun=${() => callApi("DELETE", ADD_PATH)}>Stop the backup<//>`}
          ${mayManage && !isRunning && html`
            <${ActionButton} class="secondary" notice="The backup has started." onRun=${() => postLongRunning(ADD_PATH, { destination, keep: schedule?.keep ?? 0 })}>Back up now<//>
          `}
          ${mayContinue && !isRunning && button("Continue", () => openDialog(FirstBackup, { session, asksPassword, destination, schedule: pending || {} }))}
          ${isManager && !isRunning && button("Remove", () => openRemoval(destination))}
        </div>
      </header>
      <dl class="facts">
        <div><dt>Last good backup</dt><dd><${LastGood} backup=${backup} paused=${paused} /></dd></div>
        <div><dt>Schedule</dt><dd>${pending?.every_s
          ? `${describeInterval(pending.every_s)}${describeKept(pending)}, once the first run has finished`
          : describeSchedule(backup.every_s, paused) + (schedule ? describeKept(schedule) : "")}</dd></div>
        ${schedule && !paused && !isRunning && html`<div><dt>Next run</dt><dd>${fullTime(schedule.next)}</dd></div>`}
        <div><dt>Latest run</dt><dd>${isRunning && backup.progress === null ? html`<progress aria-label="Backup" />` : html`<${LatestRun} backup=${backup} />`}</dd></div>
      </dl>
      ${latest && html`<${LatestResult} latest=${latest} />`}
      ${mayManage && html`
        <details onToggle=${(event) => setRunsShown(event.target.open)}>
          <summary>Runs</summary>
          ${areRunsShown && html`<${Runs} destination=${destination} version=${`${schedule?.last_good} ${latest?.outcome?.run}`} mayRestore=${mayRestore} />`}
        </details>
      `}
    </section>
  `;
}

// Says which password a restore needs. `source` is "backup", "root", or null if there is none.
const Password = ({ source, session }) => html`
  <div class="card inline">
    <span>${source ? `A restore needs a backup and the ${source} password.` : html`<${Badge} kind="warn">No backup password<//> A restore needs one, and only the root key can set it.`}</span>
    ${session.root && html`<button class="secondary" onClick=${openPasswordForm}>${source === "backup" ? "Change the password" : "Set a backup password"}</button>`}
  </div>
`;

export function Backups({ status, session }) {
  const mayManage = hasPermission(session, "ManageBackups");
  const loaded = useCurrent(async (signal) => {
    const [{ schedules }, { source }, latest] = await Promise.all([SCHEDULES_PATH, PASSWORD_PATH, mayManage && ADD_PATH].map((path) => path && getter(path)(signal)));
    return { schedules, source, latest: latest?.request ? latest : null };
  }, [], POLL_MS);
  useEffect(status.reload, [JSON.stringify(loaded.data), Boolean(loaded.error)]); // the status is polled less often
  const asksPassword = session.root && loaded.data?.source === null;
  const showBackups = (backups, paused) => ({ schedules, source, latest }) => {
    const isListed = (one) => one.destination === latest?.request.destination;
    return html`
      ${latest?.running && !backups.some(isListed) && html`<p class="card" aria-busy="true">Starting the backup to ${latest.request.destination}</p>`}
      ${backups.map((backup) => html`
        <${Destination} key=${backup.destination} backup=${backup} paused=${paused} session=${session} asksPassword=${asksPassword}
          schedule=${schedules.find((one) => one.destination === backup.destination)} latest=${isListed(backup) ? latest : null} />
      `)}
      ${backups.length > 0 ? html`<${Password} source=${source} session=${session} />` : html`
        <${Empty} icon="restore" title="No backups yet">
          <p>A backup saves all objects, users and settings to another drive or to another S3 store. Each later run sends only the new data.</p>
        <//>
      `}
    `;
  };
  return html`
    <main>
      <header class="title"><h1>Backups</h1>
        ${mayManage && status.data?.backups && loaded.data && html`
          <button onClick=${() => openDialog(FirstBackup, { session, asksPassword })}><${Icon} name="plus" /> New backup</button>
        `}</header>
      <${WhenLoaded} loaded=${status}>${({ backups, paused, role }) => (backups
        ? html`<${WhenLoaded} loaded=${status.error && loaded.data ? { data: loaded.data } : loaded}>${showBackups(backups, paused)}<//>`
        : html`<${Empty} icon="restore" title=${role === "standby" ? "A standby makes no backups" : "The state of the backups is currently unknown"} />`)}<//>
    </main>
  `;
}
