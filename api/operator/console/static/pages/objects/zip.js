// Downloads objects and folders as one zip file. The dialog first summarizes the file, and lists the objects that
// cannot be read.

import { html } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { ObjectErrors, useLoaded } from "../../parts/fields.js";
import { formatSize, plural } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

// `chosen` is { keys, prefixes }, all of which are inside `folder`.
export function Zip({ bucket, folder, chosen, onClose }) {
  const relative = (keys) => keys.map((key) => key.slice(folder.length));
  const selection = { bucket, folder, keys: relative(chosen.keys), prefixes: relative(chosen.prefixes) };
  const { data: plan, error } = useLoaded((signal) => callApi("POST", "/zip", selection, { signal }), []);
  const hasUnreadable = plan?.unreadable.length > 0;
  return html`
    <${Dialog} title="Download as a zip file" onClose=${onClose}>
      <form method="post" action="zip" onSubmit=${() => setTimeout(onClose)}>
        ${!plan && !error && html`<p aria-busy="true">Checking the objects…</p>`}
        ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${error.message}</p>`}
        ${plan && html`
          <input type="hidden" name="ticket" value=${plan.ticket} />
          <p>The zip file contains <strong>${plural(plan.objects, "object")}</strong> (${formatSize(plan.bytes)}).</p>
          ${plan.renamed > 0 && html`<p class="muted">${plural(plan.renamed, "name is", "names are")} changed, so that the file unpacks safely on every system.</p>`}
          ${hasUnreadable && html`<${ObjectErrors} title=${`${plural(plan.unreadable.length, "object")} cannot be read:`} items=${plan.unreadable} />`}
        `}
        <footer>
          <button type="button" class="secondary" onClick=${onClose}>Cancel</button>
          <button type="submit" disabled=${!plan?.objects}><${Icon} name="download" /> ${hasUnreadable ? "Download the others" : "Download"}</button>
        </footer>
      </form>
    <//>
  `;
}
