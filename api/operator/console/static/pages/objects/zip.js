// Downloads objects and folders as one zip file. The dialog says beforehand what the file has, and what it would lack.

import { html } from "../../vendor/preact.js";
import { call } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { Problems, useLoaded } from "../../parts/fields.js";
import { plural, size } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

// `chosen`: { keys, prefixes }, all in `folder`.
export function Zip({ bucket, folder, chosen, onClose }) {
  const relative = (keys) => keys.map((key) => key.slice(folder.length));
  const selection = { bucket, folder, keys: relative(chosen.keys), prefixes: relative(chosen.prefixes) };
  const { data: plan, error } = useLoaded((signal) => call("POST", "/zip", selection, { signal }), []);
  const lacks = plan?.unreadable.length > 0;
  return html`
    <${Dialog} title="Download as a zip file" onClose=${onClose}>
      <form method="post" action="zip" onSubmit=${() => setTimeout(onClose)}>
        ${!plan && !error && html`<p aria-busy="true">Checking the objects…</p>`}
        ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${error.message}</p>`}
        ${plan && html`
          <input type="hidden" name="ticket" value=${plan.ticket} />
          <p>The file has <strong>${plural(plan.objects, "object")}</strong> with ${size(plan.bytes)}.</p>
          ${plan.renamed > 0 && html`<p class="soft">${plural(plan.renamed, "name is", "names are")} changed in it, so that it unpacks safely on every system.</p>`}
          ${lacks && html`<${Problems} title=${`${plural(plan.unreadable.length, "object")} cannot be read:`} items=${plan.unreadable} />`}
        `}
        <footer>
          <button type="button" class="secondary" onClick=${onClose}>Cancel</button>
          <button type="submit" disabled=${!plan?.objects}><${Icon} name="download" /> ${lacks ? "Download the others" : "Download"}</button>
        </footer>
      </form>
    <//>
  `;
}
