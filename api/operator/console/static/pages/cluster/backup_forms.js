// The dialogs that start a backup, change the schedule of a destination, remove a destination, and set the backup password.

import { html, useState } from "../../vendor/preact.js";
import { callApi, getter, hasPermission, postLongRunning } from "../../parts/api.js";
import { FormDialog, openConfirm, openForm } from "../../parts/dialog.js";
import { useLoaded } from "../../parts/fields.js";
import { FieldError } from "../../parts/form.js";
import { duration } from "../../parts/format.js";
import { Field, Radios, Select, Switch } from "../../parts/inputs.js";
import { routeUrl } from "../../parts/route.js";

export const ADD_PATH = "/operator/backups/add";
export const SCHEDULES_PATH = "/operator/backups/schedules";
export const PASSWORD_PATH = "/operator/backups/password";

const INTERVALS = new Map([[3600, "hour"], [21600, "6 hours"], [86400, "day"], [604800, "week"]]);
const DAILY = { every_s: 86400, keep: 7 };

export const describeInterval = (seconds) => `every ${INTERVALS.get(seconds) ?? duration(seconds)}`;

// With `offersDeletion`, the user can confirm the deletion that the server has just refused.
function ScheduleFields({ schedule: { every_s: current, keep }, offersDeletion }) {
  const [every, setEvery] = useState(String(current ?? ""));
  const intervals = [...new Set([...INTERVALS.keys(), current])].filter(Boolean).sort((one, other) => one - other);
  return html`
    <${Select} label="Repeat" name="every" value=${String(current ?? "")} onChange=${({ target }) => setEvery(target.value)}
      options=${[...intervals.map((seconds) => [String(seconds), describeInterval(seconds)]), ["", "never"]]} />
    ${every && html`
      <${Field} label="Runs to keep" name="keep" type="number" min="1" max="1000000" value=${keep || ""} placeholder="All"
        hint="Each run deletes the oldest runs beyond this number." />
      ${offersDeletion && html`<${Switch} name="delete_runs">Delete the oldest runs that the destination already has<//>`}
    `}
  `;
}

const scheduleOf = (form) => ({
  every_s: Number(form.get("every")) || null,
  keep: Number(form.get("keep")),
  ...(form.has("delete_runs") && { delete_runs: true }),
});

// Returns whether the server has refused to delete runs, and a `catch` handler that notices that refusal.
function useDeletionRefusal() {
  const [isRefused, setRefused] = useState(false);
  return [isRefused, (error) => {
    if (error.code === "DeletesRuns") setRefused(true);
    throw error;
  }];
}

const FIELDS = { BadDestination: "place", BackupExists: "place", DeletesRuns: "keep", BadSecret: "password" };

const PasswordFields = () => html`
  <${Field} label="Backup password" name="password" type="password" required minlength="8" autocomplete="new-password"
    hint="A restore needs the backup and this password. Keep it outside this server." />
  <${Field} label="Repeat the password" name="again" type="password" required autocomplete="new-password" />
`;

async function savePassword(form) {
  if (form.get("password") !== form.get("again")) throw new FieldError("again", "The two passwords differ.");
  await callApi("POST", PASSWORD_PATH, { password: form.get("password") });
}

export const openPasswordForm = () => openForm({
  title: "Backup password",
  fields: html`<${PasswordFields} />`,
  fieldOf: "password",
  onSubmit: savePassword,
  notice: "The backup password is set. It also opens the earlier runs.",
});

const KINDS = [
  ["folder", "A folder on the server", "On a drive or a share that the cluster does not use. The backup is not encrypted."],
  ["target", "A bucket in another S3 store", "The backup is encrypted."],
];

function DestinationFields({ session }) {
  const [kind, setKind] = useState(session.root ? "folder" : "target");
  const seesTargets = hasPermission(session, "ReadTargets");
  const { data } = useLoaded((signal) => seesTargets && getter("/operator/targets")(signal), []);
  const names = (data?.targets ?? []).filter((one) => one.kind === "s3").map(({ name }) => name);
  return html`
    ${session.root
      ? html`<${Radios} legend="Destination" name="kind" value="folder" options=${KINDS} onChange=${setKind} />`
      : html`<p>The backup goes to a bucket in another S3 store, and is encrypted. A new folder on the server needs the root key.</p>`}
    ${kind === "folder" ? html`
      <${Field} key="folder" label="Folder" name="place" required pattern="/.*" title="A path that begins with /" placeholder="/mnt/backup"
        hint="The folder must exist. If Trilith runs in a container, give the path of a volume that is mounted in the container." />
    ` : html`
      <${Field} key="target" label="Target" name="place" required list="targets" value=${names[0]}
        hint=${html`The name of an S3 target, optionally followed by /PREFIX.
          ${seesTargets && html` First add the bucket and its keys on the page <a href=${routeUrl(["targets"])}>Targets</a>.`}`} />
      <datalist id="targets">${names.map((name) => html`<option value=${name} />`)}</datalist>
    `}
  `;
}

// Starts the first run to a new destination. With `destination`, it continues a first run that has not finished.
export function FirstBackup({ session, asksPassword, destination, schedule = DAILY, onClose }) {
  const [offersDeletion, noticeRefusal] = useDeletionRefusal();
  async function start(form) {
    const place = destination ?? (form.get("kind") === "folder" ? "" : "target:") + form.get("place").trim().replace(/(.)\/+$/, "$1");
    if (form.has("password")) await savePassword(form);
    await postLongRunning(ADD_PATH, { destination: place, new: true, ...scheduleOf(form) }).catch(noticeRefusal);
  }
  return html`
    <${FormDialog} title=${destination ? "Continue the backup" : "New backup"} action=${destination ? "Continue" : "Start the backup"}
      fieldOf=${FIELDS} onSubmit=${start} notice="The backup has started." onClose=${onClose}>
      ${destination
        ? html`<p class="break">The backup to <strong>${destination}</strong> sends only what is still missing there.</p>`
        : html`<${DestinationFields} session=${session} />`}
      <${ScheduleFields} schedule=${schedule} offersDeletion=${offersDeletion} />
      ${asksPassword && html`<${PasswordFields} />`}
      <p class="muted">The first run starts immediately, and continues if you close the console.</p>
    <//>
  `;
}

export function ScheduleDialog({ destination, onClose }) {
  const [offersDeletion, noticeRefusal] = useDeletionRefusal();
  async function load(signal) {
    const found = (await getter(SCHEDULES_PATH)(signal)).schedules.find((one) => one.destination === destination);
    return { every_s: found?.every_s, keep: found?.keep };
  }
  async function save(form, current) {
    const wanted = scheduleOf(form);
    if (current.every_s || wanted.every_s) await callApi("POST", SCHEDULES_PATH, { destination, ...wanted }).catch(noticeRefusal);
  }
  return html`
    <${FormDialog} title="Backup schedule" load=${load} fieldOf=${FIELDS} onSubmit=${save} notice="The schedule is saved." onClose=${onClose}>${(schedule) => html`
      <p class="break">${destination}</p>
      <${ScheduleFields} schedule=${schedule} offersDeletion=${offersDeletion} />
    `}<//>
  `;
}

export const openRemoval = (destination) => openConfirm({
  title: "Remove the backup",
  action: "Remove",
  text: html`The cluster stops backing up to <strong class="break">${destination}</strong>, and no longer lists it. No file there is deleted.`,
  onSubmit: () => callApi("POST", "/operator/backups/forget", { destination }),
  notice: "The backup was removed from the list.",
});
