// The rows in which pages show settings: a summary of the current value, with the buttons that change it.

import { html } from "../vendor/preact.js";
import { openForm } from "./dialog.js";
import { WhenLoaded, useCurrent } from "./fields.js";
import { Icon } from "./icons.js";

const resolve = (given, value) => (typeof given === "function" ? given(value) : given);

// Shows the setting that `load` returns. `children(value)` is its summary, and `notes(value)` follows below. The button
// `label` opens a dialog with the properties `form`; both may be functions of the value. `actions(value)` are more buttons.
// Without `form`, the row has no buttons.
export function SettingRow({ load, every_ms, label, form, actions, notes, children }) {
  const found = useCurrent(load, [], every_ms);
  return html`
    <${WhenLoaded} loaded=${found}>${(value) => html`
      <div class="inline">
        <span>${children(value)}</span>
        ${form && html`${actions?.(value)}<button class="secondary" onClick=${() => openForm({ load, ...resolve(form, value) })}>${resolve(label, value)}</button>`}
      </div>
      ${notes?.(value)}
    `}<//>
  `;
}

// One item of a list, such as a rule. `name` completes the names of its buttons, and `actions` are more buttons.
export const ItemRow = ({ name, mayChange, actions, onChange, onRemove, children }) => html`
  <div class="inline">
    <span>${children}</span>
    ${mayChange && html`
      ${actions}
      <button class="link" aria-label=${`Change ${name}`} onClick=${onChange}>Change</button>
      <button class="quiet" aria-label=${`Remove ${name}`} title="Remove" onClick=${onRemove}><${Icon} name="trash" /></button>
    `}
  </div>
`;

// The last row of a list. It has a button if there is an `onAdd`.
export const AddRow = ({ label, onAdd, children }) => html`
  <div class="inline"><span>${children}</span>${onAdd && html`<button class="secondary" onClick=${onAdd}><${Icon} name="plus" /> ${label}</button>`}</div>
`;
