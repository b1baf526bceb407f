// The dialogs that start a backup to a new destination, change the schedule of a destination, and set the backup password.

import { html, useState } from "../../vendor/preact.js";
import { callApi, hasPermission, postLongRunning } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { useLoaded } from "../../parts/fields.js";
import { duration } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";
import { routeUrl } from "../../parts/route.js";

export const ADD_PATH = "/operator/backups/add";
export const SCHEDULES_PATH = "/operator/backups/schedules";
export const PASSWORD_PATH = "/operator/backups/password";

const INTERVALS = new Map([[3600, "hour"], [21600, "6 hours"], [86400, "day"], [604800, "week"]]);

export const describeInterval = (seconds) => `every ${INTERVALS.get(seconds) ?? duration(seconds)}`;

function ScheduleFields({ schedule: { every_s: current, keep } }) {
  const [every, setEvery] = useState(String(current));
  const intervals = [...new Set([...INTERVALS.keys(), current])].sort((one, other) => one - other);
  return html`
    <label for="every">Repeat</label>
    <select id="every" name="every" value=${every} onChange=${(event) => setEvery(event.target.value)}>
      ${intervals.map((seconds) => html`<option value=${seconds}>${describeInterval(seconds)}</option>`)}
      <option value="">never</option>
    </select>
    ${every && html`
      <label class="spaced">Runs to keep<input name="keep" type="number" min="1" max="1000000" defaultValue=${keep ?? ""} placeholder="All" />
        <small>Each run deletes the oldest runs beyond this number.</small></label>
    `}
  `;
}

const DAILY = { every_s: 86400, keep: 7 };

const scheduleOf = (form) => ({ every_s: Number(form.get("every")) || null, keep: Number(form.get("keep")) });

const PasswordFields = () => html`
  <label class="spaced">Backup password<input name="password" type="password" required minlength="8" autocomplete="new-password" />
    <small>A restore needs the backup and this password. Keep it outside this server.</small></label>
  <label>Repeat the password<input name="again" type="password" required autocomplete="new-password" /></label>
`;

async function savePassword(form) {
  if (form.get("password") !== form.get("again")) throw new Error("The two passwords differ.");
  await callApi("POST", PASSWORD_PATH, { password: form.get("password") });
}

export const PasswordDialog = ({ onChange, onClose }) => html`
  <${FormDialog} title="Backup password" action="Save" onClose=${onClose}
    onSubmit=${(form) => savePassword(form).then(onChange).then(() => notify("The backup password is set. It also opens the earlier runs."))}>
    <${PasswordFields} />
  <//>
`;

export function NewBackup({ session, asksPassword, onChange, onClose }) {
  const [isFolder, setFolder] = useState(session.root);
  const { data: targets } = useLoaded(async (signal) => hasPermission(session, "ReadTargets")
    && (await callApi("GET", "/operator/targets", undefined, { signal })).targets.filter(({ kind }) => kind === "s3"), []);
  async function start(form) {
    const place = form.get("place").trim().replace(/(.)\/+$/, "$1");
    if (form.has("password")) await savePassword(form);
    await postLongRunning(ADD_PATH, { destination: isFolder ? place : `target:${place}`, ...scheduleOf(form) }).finally(onChange);
    notify("The backup has started.");
  }
  return html`
    <${FormDialog} title="New backup" action="Start the backup" onSubmit=${start} onClose=${onClose}>
      <fieldset class="options">
        <legend>Destination</legend>
        <label><input type="radio" name="kind" checked=${isFolder} disabled=${!session.root} onChange=${() => setFolder(true)} />
          <span>A folder on the server<small>${session.root ? "On a drive or a share that the cluster does not use. The backup is not encrypted." : "A new folder needs the root key."}</small></span></label>
        <label><input type="radio" name="kind" checked=${!isFolder} onChange=${() => setFolder(false)} />
          <span>A bucket in another S3 store<small>The backup is encrypted.</small></span></label>
      </fieldset>
      ${isFolder ? html`
        <label key="folder">Folder<input name="place" required pattern="/.*" title="A path that begins with /" placeholder="/mnt/backup" spellcheck="false" autocapitalize="off" />
          <small>The folder must exist. If Trilith runs in a container, give the path of a volume that is mounted in the container.</small></label>
      ` : html`
        <label key="target">Target<input name="place" required list="targets" defaultValue=${targets?.[0]?.name} spellcheck="false" autocapitalize="off" />
          <small>The name of an S3 target, optionally followed by /PREFIX. First add the bucket and its keys on the page <a href=${routeUrl(["targets"])}>Targets</a>.</small></label>
        <datalist id="targets">${(targets || []).map(({ name }) => html`<option value=${name} />`)}</datalist>
      `}
      <${ScheduleFields} schedule=${DAILY} />
      ${asksPassword && html`<${PasswordFields} />`}
      <p class="muted spaced">The first run starts immediately, and continues if you close the console.</p>
    <//>
  `;
}

export function ScheduleDialog({ destination, schedule, onChange, onClose }) {
  async function save(form) {
    const wanted = scheduleOf(form);
    if (schedule || wanted.every_s) await callApi("POST", SCHEDULES_PATH, { destination, ...wanted });
    notify(wanted.every_s ? "The schedule is saved." : "This backup is not repeated. Its runs are kept.");
    onChange();
  }
  return html`
    <${FormDialog} title="Backup schedule" action="Save" onSubmit=${save} onClose=${onClose}>
      <p class="break">${destination}</p>
      <${ScheduleFields} schedule=${schedule ?? { ...DAILY, keep: null }} />
    <//>
  `;
}
