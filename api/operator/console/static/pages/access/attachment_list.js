// An editable list of attached items, such as the policies of a user, with a form that adds more.

import { html } from "../../vendor/preact.js";
import { openConfirm } from "../../parts/dialog.js";
import { WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { Form } from "../../parts/form.js";
import { Icon } from "../../parts/icons.js";

// `load` returns the attached items and `offered` all available items, both as [{ id, name }]. `add` and `remove`
// receive an id. `describeRemoval(name)` says what a removal does.
export function AttachmentList({ title, invite, action = "Add", load, offered, add, remove, describeRemoval, mayChange }) {
  const attached = useCurrent(load);
  const available = useLoaded(() => (mayChange ? offered() : []), []);
  const ask = ({ id, name }) => openConfirm({ title: `Remove ${name}`, action: "Remove", text: describeRemoval(name), onSubmit: () => remove(id) });
  return html`
    <section>
      <h3>${title}</h3>
      <${WhenLoaded} loaded=${attached}>${(found) => {
        const others = (available.data ?? []).filter(({ id }) => found.every((each) => each.id !== id));
        return html`
          ${found.length > 0 && html`<ul class="keys">${found.map((item) => html`
            <li key=${item.id}><span>${item.name}</span>
              ${mayChange && html`<button class="quiet" aria-label=${`Remove ${item.name}`} title="Remove" onClick=${() => ask(item)}><${Icon} name="close" /></button>`}</li>
          `)}</ul>`}
          ${others.length > 0 && html`
            <${Form} action=${action} onSubmit=${(draft) => add(draft.get("id"))}>
              <select name="id" required aria-label=${invite}>
                <option value="">${invite}…</option>${others.map(({ id, name }) => html`<option key=${id} value=${id}>${name}</option>`)}
              </select>
            <//>
          `}
          ${!found.length && !others.length && html`<p class="muted">None.</p>`}
        `;
      }}<//>
    </section>
  `;
}
