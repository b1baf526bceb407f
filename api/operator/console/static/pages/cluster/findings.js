// The health of the cluster and its findings: problems first, then progress and advice. Informational findings are
// collapsed.

import { html } from "../../vendor/preact.js";
import { hasPermission, postLongRunning } from "../../parts/api.js";
import { openForm } from "../../parts/dialog.js";
import { CopyButton, ServerMessage } from "../../parts/fields.js";
import { Plan } from "../../parts/form.js";
import { duration, formatSize, fullTime, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Outcome } from "./disk_change.js";

const STATES = {
  ok: ["good", "check", "Everything works"],
  degraded: ["warn", "alert", "Something needs attention"],
  unavailable: ["bad", "alert", "The cluster is unavailable"],
};
const PROGRESS = ["good", "check", "The cluster works, and is restoring full redundancy"];

const isProblem = ({ severity }) => severity !== "advice" && severity !== "fact";

const Command = ({ text }) => html`<div class="snippet"><pre class="code" tabindex="0">${text}</pre><${CopyButton} quiet text=${text} /></div>`;

function openCancellation({ text, change }) {
  const send = (plan, signal) => postLongRunning("/operator/disks/cancel", { change, plan }, signal);
  openForm({
    title: "Cancel this change",
    action: "Undo the change",
    danger: true,
    onSubmit: () => send(false),
    notice: "The change is cancelled.",
    fields: html`
      <p><${ServerMessage} text=${text} /></p>
      <h3>Plan</h3>
      <${Plan} load=${(_, signal) => send(true, signal)}>${(plan) => html`<${Outcome} outcome=${plan} />`}<//>
    `,
  });
}

// Without `onCancel`, a change of the drives shows the command that cancels it instead of a button.
function Finding({ finding, onCancel }) {
  const { text, host, folder, since, seen, command, cancel_command: cancel, waits_for: waits = [] } = finding;
  const consequences = [...(finding.details ?? []), ...waits.map((wait) => `Waiting for ${wait}`)];
  const start = isProblem(finding) && (since || seen) && `Since ${fullTime(since ?? seen)}${since ? "" : " or earlier"}`;
  const details = [start, host && `Host ${host}`, folder && `Folder ${folder}`].filter(Boolean);
  return html`
    <li>
      <${ServerMessage} text=${text} />
      ${consequences.length > 0 && html`<ul>${consequences.map((line) => html`<li><small>${line}</small></li>`)}</ul>`}
      ${details.length > 0 && html`<small>${details.join(" · ")}</small>`}
      ${command && html`<${Command} text=${command} />`}
      ${finding.change && onCancel
        ? html`<p><button class="secondary" onClick=${() => onCancel(finding)}>Cancel this change</button></p>`
        : cancel && html`<details><summary>Cancel this change</summary><${Command} text=${cancel} /></details>`}
    </li>
  `;
}

const Findings = ({ list, onCancel }) => list.length > 0 && html`<ul>${list.map((finding) => html`<${Finding} finding=${finding} onCancel=${onCancel} />`)}</ul>`;

export function Repair({ repair: { step, chunks, checked, made, left, left_bytes: bytes, seconds_left: seconds } }) {
  const copies = (number) => plural(number, "copy", "copies");
  if (step === "counting" && checked > 0 && checked !== chunks) return html`<p>Scanning replicas: ${plural(checked, "chunk")} checked so far</p>`;
  if (!left) return null;
  const verb = step === "moving" ? "Moving" : "Restoring";
  if (!bytes) return html`<p>${verb}: ${copies(made)} done, remaining amount unknown</p>`;
  return html`
    <p>${verb} ${copies(left)}, ${formatSize(bytes)}${seconds === null ? "" : `: about ${duration(seconds)} left`}
      <progress aria-label="Repair" value=${made} max=${made + left} /></p>
  `;
}

export function HealthSummary({ loaded: { data, error }, session }) {
  const onCancel = hasPermission(session, "ManageDisks") && openCancellation;
  const status = error ? { state: "unavailable", findings: [{ severity: "degraded", text: error.message }] } : data;
  const { state, repair, findings } = status;
  const [advice, facts] = ["advice", "fact"].map((wanted) => findings.filter(({ severity }) => severity === wanted));
  const [problems, progress] = [false, true].map((wanted) => findings.filter((one) => isProblem(one) && Boolean(one.progress) === wanted));
  const isProgress = state === "degraded" && problems.length === 0 && progress.length > 0;
  const [kind, icon, title] = isProgress ? PROGRESS : (STATES[state] ?? STATES.degraded);
  return html`
    <section class="state ${kind}">
      <h2><${Icon} name=${icon} /> ${state === "ok" && advice.length > 0 ? "The cluster works" : title}</h2>
      <${Findings} list=${problems} onCancel=${onCancel} />
      ${problems.length > 0 && progress.length > 0 && html`<h3>In progress</h3>`}
      <${Findings} list=${progress} onCancel=${onCancel} />
      ${repair && html`<${Repair} repair=${repair} />`}
      ${advice.length > 0 && html`<h3>Advice</h3><${Findings} list=${advice} />`}
      ${facts.length > 0 && html`<details><summary>${plural(facts.length, "informational message")}</summary><${Findings} list=${facts} /></details>`}
    </section>
  `;
}
