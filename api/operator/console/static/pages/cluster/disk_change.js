// The dialog that changes the weight of a disk, drains it or removes it. It shows the plan before anything is changed.

import { html, useState } from "../../vendor/preact.js";
import { postSlow } from "../../parts/api.js";
import { Dialog, FormDialog } from "../../parts/dialog.js";
import { Sentence, Waiting, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { placeOf } from "./hosts.js";

const KINDS = {
  weight: { verb: "set", title: "Weight of", action: "Change" },
  drain: { verb: "drain", title: "Drain", action: "Drain", about: "Its data moves to the other disks. It gets no new data, and serves reads until you remove it." },
  cancel: { verb: "drain", title: "Keep", action: "Stop draining", about: "Data that has moved stays where it is.", body: { cancel: true } },
  remove: { verb: "remove", title: "Remove", action: "Remove", about: "The cluster stops using the disk. Its folder stays as it is." },
};

const Lines = ({ lines }) => lines.map((line) => html`<p class="break"><${Sentence} text=${line} /></p>`);

const Plan = ({ plan: { lines, warnings, risk } }) => html`
  <${Lines} lines=${lines} />
  ${warnings.map((text) => html`<p class="problem warn"><${Icon} name="alert" /><${Sentence} text=${text} /></p>`)}
  ${risk && html`<p class="problem" role="alert"><${Icon} name="alert" /><${Sentence} text=${`This is refused: ${risk.reason}`} /></p>`}
`;

export function DiskChange({ disk, kind, onChange, onClose }) {
  const { verb, title, action, about, body } = KINDS[kind];
  const [typed, setTyped] = useState(String(disk.weight));
  const [weight, setWeight] = useState(); // the one that the plan is for
  const [done, setDone] = useState();
  const needsPlan = kind === "weight" && String(weight) !== String(Number(typed));
  const send = (plan, signal) => postSlow(`/operator/disks/${encodeURIComponent(disk.name)}/${verb}`, { ...body, weight, plan }, signal);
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
      <p class="soft break">${[disk.host, placeOf(disk)].filter(Boolean).join(" · ")}</p>
      ${about && html`<p>${about}</p>`}
      ${kind === "weight" && html`
        <label>Weight<input type="number" aria-label="Weight" required min="0" max=${Number.MAX_SAFE_INTEGER} value=${typed} onInput=${(event) => setTyped(event.target.value)} />
          <small>Its share of the data, relative to the weights of the other disks.</small></label>
      `}
      ${!needsPlan && html`<h3>Plan</h3><${Waiting} loaded=${plan}>${(found) => html`<${Plan} plan=${found} />`}<//>`}
    <//>
  `;
}
