// A list of what something has, such as the policies of a user, with a field that adds more.

import { html } from "../../vendor/preact.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { failed } from "../../parts/notices.js";

// `load` and `offered` return [{ id, name }]: what it has, and all that it could have. `add` and `remove` get an id.
export function Chosen({ title, invite, load, offered, add, remove, mayChange, onChange }) {
  const chosen = useLoaded(load, []);
  const possible = useLoaded(() => (mayChange ? offered() : []), []);
  const change = (act, id) => act(id).then(() => { chosen.reload(); onChange?.(); }, failed);
  function choose({ target }) {
    change(add, target.value);
    target.value = "";
  }
  return html`
    <section>
      <h3>${title}</h3>
      <${Waiting} loaded=${chosen}>${(found) => {
        const others = (possible.data ?? []).filter(({ id }) => found.every((each) => each.id !== id));
        return html`
          ${found.length > 0 && html`<ul class="keys">${found.map(({ id, name }) => html`
            <li key=${id}><span>${name}</span>
              ${mayChange && html`<button class="quiet" aria-label=${`Remove ${name}`} title="Remove" onClick=${() => change(remove, id)}><${Icon} name="close" /></button>`}</li>
          `)}</ul>`}
          ${others.length > 0 && html`
            <select aria-label=${invite} onChange=${choose}>
              <option value="">${invite}…</option>${others.map(({ id, name }) => html`<option key=${id} value=${id}>${name}</option>`)}
            </select>
          `}
          ${!found.length && !others.length && html`<p class="soft">None.</p>`}
        `;
      }}<//>
    </section>
  `;
}
