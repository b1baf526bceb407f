// The form field for an optional limit. The server counts in whole bytes or items, and the field in multiples of `unit`.

import { html } from "../vendor/preact.js";
import { FieldError } from "./form.js";
import { Field } from "./inputs.js";

// Returns the shortest decimal number of units that rounds to `count`.
function inUnits(count, unit) {
  for (let digits = 0; ; digits += 1) {
    const number = Number((count / unit).toFixed(digits));
    if (Math.round(number * unit) === count) return number;
  }
}

export const LimitField = ({ value, unit = 1, ...field }) => html`
  <${Field} type="number" step=${unit === 1 ? "1" : "any"} placeholder="No limit" value=${value ? inUnits(value, unit) : ""} ...${field} />
`;

// Returns the limit in the field `name`, or null if the field is empty. Throws FieldError for an impossible limit.
export function readLimit(draft, name, unit = 1) {
  if (!draft.get(name)) return null;
  const count = Math.round(Number(draft.get(name)) * unit);
  if (count < 1) throw new FieldError(name, "A limit must be more than 0. Leave the field empty for no limit.");
  if (count >= 2 ** 63) throw new FieldError(name, "This limit is too large. Leave the field empty for no limit.");
  return count;
}
