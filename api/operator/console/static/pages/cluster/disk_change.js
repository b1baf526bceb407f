// The dialog that changes the weight of a disk, drains it or removes it. It shows the plan before anything is changed.

import { html, useState } from "../../vendor/preact.js";
import { postLongRunning } from "../../parts/api.js";
import { Dialog, FormDialog } from "../../parts/dialog.js";
import { ServerMessage, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { describeLocation } from "./hosts.js";

const KINDS = {
  weight: { verb: "set", title: "Weight of", action: "Change" },
  drain: { verb: "drain", title: "Drain", action: "Drain", about: "The disk's data moves to the other disks. The disk receives no new data, but serves reads until you remove it." },
  cancel: { verb: "drain", title: "Keep", action: "Stop draining", about: "Data that has already moved is not moved back.", body: { cancel: true } },
  remove: { verb: "remove", title: "Remove", action: "Remove", about: "The cluster stops using the disk. The files in its folder are not deleted." },
};

const Lines = ({ lines }) => lines.map((line) => html`<p class="break"><${ServerMessage} text=${line} /></p>`);

const Plan = ({ plan: { lines, warnings, risk } }) => html`
  <${Lines} lines=${lines} />
  ${warnings.map((text) => html`<p class="problem warn"><${Icon} name="alert" /><${ServerMessage} text=${text} /></p>`)}
  ${risk && html`<p class="problem" role="alert"><${Icon} name="alert" /><${ServerMessage} text=${`This change is refused: ${risk.reason}`} /></p>`}
`;

export function DiskChange({ disk, kind, onChange, onClose }) {
  const { verb, title, action, about, body } = KINDS[kind];
  const [typed, setTyped] = useState(String(disk.weight));
  const [weight, setWeight] = useState(); // the weight that the displayed plan was computed for
  const [done, setDone] = useState();
  const needsPlan = kind === "weight" && String(weight) !== String(Number(typed));
  const send = (plan, signal) => postLongRunning(`/operator/disks/${encodeURIComponent(disk.name)}/${verb}`, { ...body, weight, plan }, signal);
  const plan = useLoaded((signal) => (kind === "weight" && weight === undefined ? null : send(true, signal)), [weight]);
  async function submit() {
    if (needsPlan) setWeight(Number(typed));
    else setDone(await send(false).finally(onChange));
  }
  if (done) {
    return html`
      <${Dialog} title=${`${title} ${disk.name}`} onClose=${onClose}>
        <div role="status"><${Lines} lines=${done.lines} /></div>
        <footer><button autofocus onClick=${onClose}>Done</button></footer>
      <//>
    `;
  }
  return html`
    <${FormDialog} stays title=${`${title} ${disk.name}`} action=${needsPlan ? "Show the plan" : action} danger=${kind === "remove"}
      disabled=${!needsPlan && (!plan.data || Boolean(plan.data.risk))} onSubmit=${submit} onClose=${onClose}>
      <p class="muted break">${[disk.host, describeLocation(disk)].filter(Boolean).join(" · ")}</p>
      ${about && html`<p>${about}</p>`}
      ${kind === "weight" && html`
        <label>Weight<input type="number" aria-label="Weight" required min="0" max=${Number.MAX_SAFE_INTEGER} value=${typed} onInput=${(event) => setTyped(event.target.value)} />
          <small>The disk's share of the data, relative to the weights of the other disks.</small></label>
      `}
      ${!needsPlan && html`<h3>Plan</h3><${WhenLoaded} loaded=${plan}>${(found) => html`<${Plan} plan=${found} />`}<//>`}
    <//>
  `;
}
