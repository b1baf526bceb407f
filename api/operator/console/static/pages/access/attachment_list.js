// An editable list of attached items, such as the policies of a user, with a drop-down that adds more.

import { html } from "../../vendor/preact.js";
import { WhenLoaded, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { notifyError } from "../../parts/notices.js";

// `load` returns the attached items and `offered` all available items, both as [{ id, name }]. `add` and `remove`
// receive an id.
export function AttachmentList({ title, invite, load, offered, add, remove, mayChange, onChange }) {
  const attached = useLoaded(load, []);
  const available = useLoaded(() => (mayChange ? offered() : []), []);
  const change = (act, id) => act(id).then(() => { attached.reload(); onChange?.(); }, notifyError);
  function choose({ target }) {
    change(add, target.value);
    target.value = "";
  }
  return html`
    <section>
      <h3>${title}</h3>
      <${WhenLoaded} loaded=${attached}>${(found) => {
        const others = (available.data ?? []).filter(({ id }) => found.every((each) => each.id !== id));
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
          ${!found.length && !others.length && html`<p class="muted">None.</p>`}
        `;
      }}<//>
    </section>
  `;
}
