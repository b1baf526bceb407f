// The dialog that changes the weight of a disk, drains it or removes it. It shows the server's plan before anything is changed.

import { html } from "../../vendor/preact.js";
import { getter, postLongRunning } from "../../parts/api.js";
import { Dialog, openDialog, openForm } from "../../parts/dialog.js";
import { Problem, ServerMessage } from "../../parts/fields.js";
import { Plan } from "../../parts/form.js";
import { toSentence } from "../../parts/format.js";
import { Field } from "../../parts/inputs.js";
import { describeLocation } from "./hosts.js";

const KINDS = {
  weight: { verb: "set", title: "Weight of", action: "Change" },
  drain: { verb: "drain", title: "Drain", action: "Drain", about: "The disk's data moves to the other disks. The disk receives no new data, but serves reads until you remove it." },
  cancel: { verb: "drain", title: "Keep", action: "Stop draining", body: { cancel: true } },
  remove: { verb: "remove", title: "Remove", action: "Remove" },
};

// Shows a plan or a result of the server, as the command prints it.
export const Outcome = ({ outcome: { lines, warnings } }) => html`
  ${lines.map((line) => html`<p class="break"><${ServerMessage} text=${line} /></p>`)}
  ${warnings.map((text) => html`<${Problem} kind="warn" text=${text} />`)}
`;

const Result = ({ title, outcome, onClose }) => html`
  <${Dialog} title=${title} onClose=${onClose}>
    <div role="status"><${Outcome} outcome=${outcome} /></div>
    <footer><button autofocus onClick=${onClose}>Done</button></footer>
  <//>
`;

export function openDiskChange(disk, kind) {
  const { verb, action, about, body } = KINDS[kind];
  const title = `${KINDS[kind].title} ${disk.name}`;
  const send = (form, plan, signal) => postLongRunning(
    `/operator/disks/${encodeURIComponent(disk.name)}/${verb}`,
    { ...body, ...(kind === "weight" && { weight: Number(form.get("weight")) }), plan },
    signal,
  );
  async function loadPlan(form, signal) {
    const plan = await send(form, true, signal);
    if (plan.risk) throw new Error(`This change is refused: ${plan.risk.reason}. ${toSentence(plan.risk.advice)}`);
    return plan;
  }
  async function loadWeight(signal) {
    const found = (await getter("/operator/disks")(signal)).disks.find((one) => one.disk_id === disk.disk_id);
    if (!found) throw new Error(`The disk ${disk.name} is no longer in use.`);
    return found.weight;
  }
  openForm({
    title,
    action,
    danger: kind === "remove",
    load: kind === "weight" ? loadWeight : undefined,
    onSubmit: (form) => send(form, false),
    onDone: (outcome) => openDialog(Result, { title, outcome }),
    fields: (weight) => html`
      <p class="muted break">${[disk.host, describeLocation(disk)].filter(Boolean).join(" · ")}</p>
      ${about && html`<p>${about}</p>`}
      ${kind === "weight" && html`
        <${Field} label="Weight" name="weight" type="number" required min="0" max=${Number.MAX_SAFE_INTEGER} value=${weight}
          hint="The disk's share of the data, relative to the weights of the other disks." />
      `}
      <h3>Plan</h3>
      <${Plan} load=${loadPlan}>${(plan) => html`<${Outcome} outcome=${plan} />`}<//>
    `,
  });
}
