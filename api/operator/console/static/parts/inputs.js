// The fields of a `Form`. Each takes its initial content as `value` or `checked`, and then belongs to the user.

import { html, useId } from "../vendor/preact.js";
import { FieldProblem } from "./form.js";

function Labelled({ label, name, hint, children }) {
  const id = useId();
  return html`
    <div class="field">
      <label for=${id}>${label}</label>
      ${children({ id, name, "aria-describedby": `${id}-help` })}
      <div id=${`${id}-help`}>${hint && html`<small>${hint}</small>`}<${FieldProblem} name=${name} /></div>
    </div>
  `;
}

// An input, or a text area if it has `rows`. Other properties become attributes.
export const Field = ({ label, name, hint, value, ...attributes }) => html`
  <${Labelled} label=${label} name=${name} hint=${hint}>${(own) => html`<${attributes.rows ? "textarea" : "input"} ...${own} defaultValue=${value ?? ""} ...${attributes} />`}<//>
`;

// A drop-down list. Each of `options` is [value, text], or a string that is both.
export const Select = ({ label, name, hint, value, options, ...attributes }) => html`
  <${Labelled} label=${label} name=${name} hint=${hint}>${(own) => html`
    <select ...${own} ...${attributes}>
      ${options.map((option) => [option].flat()).map(([each, text = each]) => html`<option key=${each} value=${each} defaultSelected=${each === value}>${text}</option>`)}
    </select>
  `}<//>
`;

export const Switch = ({ checked, children, ...attributes }) => html`
  <label><input type="checkbox" role="switch" defaultChecked=${Boolean(checked)} ...${attributes} /> ${children}</label>
`;

// Radio buttons. Each of `options` is [value, text, explanation]. With `quiet`, only screen readers get the legend.
export const Radios = ({ legend, quiet, name, value, options, disabled, onChange }) => html`
  <fieldset class="options" disabled=${disabled} onChange=${({ target }) => onChange?.(target.value)}>
    <legend class=${quiet ? "hidden" : ""}>${legend}</legend>
    ${options.map(([each, text, more]) => html`
      <label><input type="radio" name=${name} value=${each} defaultChecked=${each === value} /><span>${more ? html`<strong>${text}</strong><small>${more}</small>` : text}</span></label>
    `)}
    <${FieldProblem} name=${name} />
  </fieldset>
`;

// Checkboxes with one name. Each of `options` is [value, text], or a string that is both. A member of `values` that is
// not among the options gets a checkbox too, so that saving keeps it.
export function Checkboxes({ legend, name, values = [], options }) {
  const known = options.map((option) => [option].flat());
  const others = values.filter((value) => known.every(([each]) => each !== value)).map((value) => [value]);
  return html`
    <fieldset><legend>${legend}</legend>
      <div class="choices">${[...known, ...others].map(([each, text = each]) => html`
        <label><input type="checkbox" name=${name} value=${each} defaultChecked=${values.includes(each)} /> ${text}</label>
      `)}</div>
      <${FieldProblem} name=${name} />
    </fieldset>
  `;
}

// The field `name` for the name of a new group, role or policy.
export const IamNameField = ({ maxlength }) => html`
  <${Field} label="Name" name="name" required maxlength=${maxlength} pattern="[A-Za-z0-9+=,.@_\\-]+" title="Letters, digits and + = , . @ _ -" />
`;

// Splits the text of a field into the items of a list.
export const splitList = (text) => text.split(/[\s,]+/).filter(Boolean);
