// Runs a check of objects, replicas and disks, and shows its report. A check keeps running if the console is closed.

import { html, useState } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { callApi, getter, pause, postLongRunning } from "../../parts/api.js";
import { openForm } from "../../parts/dialog.js";
import { Badge, Problem, WhenLoaded, useCurrent } from "../../parts/fields.js";
import { fullTime } from "../../parts/format.js";
import { Field, Switch } from "../../parts/inputs.js";

const STATES = { ok: ["good", "no differences"], differences: ["bad", "differences"], incomplete: ["warn", "incomplete"] };

const PATH = "/operator/checks";
const POLL_MS = 5000;
const START_POLL_MS = 500;

const readLatest = getter(PATH);

// Returns once the check has begun. The server responds to the request itself only when the check has ended.
async function startCheck(form) {
  const aborter = new AbortController();
  const before = await readLatest();
  async function waitForStart() {
    do await pause(START_POLL_MS); while ((await readLatest(aborter.signal)).began_ms === before.began_ms);
  }
  const body = { read: form.get("scope")?.trim() ?? null, repair: form.has("repair") };
  await Promise.race([postLongRunning(PATH, body), waitForStart()]).finally(() => aborter.abort());
}

function CheckFields() {
  const [reads, setReads] = useState(false);
  return html`
    <p>One host verifies that every replica is on its disk. That host needs free space for a copy of the metadata. No object is deleted.</p>
    <${Switch} name="repair">Repair missing replicas first<//>
    <${Switch} name="reads" onChange=${({ target }) => setReads(target.checked)}>Also read and verify the stored bytes<//>
    ${reads && html`
      <${Field} label="Bucket or folder" name="scope" placeholder="photos/2026/" pattern="[^.\\/].*"
        hint="Leave it empty to read all objects, which can take days." />
    `}
  `;
}

const openCheckForm = () => openForm({ title: "Run a check", action: "Run", fields: html`<${CheckFields} />`, onSubmit: startCheck });

export function Check({ mayStart }) {
  const loaded = useCurrent(readLatest, [], POLL_MS);
  return html`
    <section class="card check">
      <header><h2>Check</h2>
        ${loaded.data?.running
          ? html`<${ActionButton} class="secondary" onRun=${() => callApi("DELETE", PATH)}>Stop the check<//>`
          : loaded.data && mayStart && html`<button class="secondary" onClick=${openCheckForm}>Run a check</button>`}</header>
      <${WhenLoaded} loaded=${loaded}>${({ began_ms: began, running, outcome, error }) => html`
        ${!began && html`<p class="muted">A check verifies that the disks hold the data of all objects. The cluster stays available meanwhile.</p>`}
        ${running && html`<p>Running since ${fullTime(began)}. The check continues if you close the console.<progress aria-label="Check" /></p>`}
        ${error && html`<${Problem} text=${error} />`}
        ${outcome && html`
          <p role="status">The check of ${fullTime(began)}: <${Badge} kind=${STATES[outcome.state][0]}>${STATES[outcome.state][1]}<//></p>
          <pre class="code" tabindex="0">${[outcome.report.trim(), ...outcome.notes].filter(Boolean).join("\n")}</pre>
        `}
      `}<//>
    </section>
  `;
}
