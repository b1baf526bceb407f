// The fields of a form that choose between copies and erasure coding.

import { html, useState } from "../vendor/preact.js";

// `least` is the minimum number of copies. `hint` is additional help text for erasure coding.
export function SchemeFields({ copies, coded, least = 1, hint = "" }) {
  const [isCoded, setCoded] = useState(Boolean(coded));
  const option = (value, name, text) => html`
    <label><input type="radio" name="kind" value=${name} checked=${isCoded === value} onChange=${() => setCoded(value)} /><span><strong>${name}</strong><small>${text}</small></span></label>
  `;
  return html`
    <fieldset class="options">
      <legend class="hidden">How objects are stored</legend>
      ${option(false, "Copies", "A full copy of each object is stored on several disks")}
      ${option(true, "Erasure coding", "Objects of 1 MiB or more are split into fragments, which need less space")}
    </fieldset>
    ${isCoded
      ? html`<label key="coded">Data and parity fragments<input name="coded" required placeholder="4+2" defaultValue=${coded} />
          <small>4+2 needs six disks, and its data survives the loss of any two. ${hint}</small></label>`
      : html`<label key="copies">Number of copies<input type="number" name="copies" min=${least} required defaultValue=${copies ?? 3} /></label>`}
  `;
}

// Returns { copies } or { coded } from the form, in the format that the server accepts.
export const schemeOf = (form) => (form.has("coded") ? { coded: form.get("coded").trim() } : { copies: Number(form.get("copies")) });
