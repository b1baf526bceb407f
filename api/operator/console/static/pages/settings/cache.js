// What caches may keep of a bucket: its default Cache-Control, and whether edges answer without the origin.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, Waiting, useLoaded } from "../../parts/fields.js";
import { failed, notify } from "../../parts/notices.js";

export function Caching({ bucket }) {
  const path = bucketPath(bucket, "/caching");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function change(body, notice) {
    await call("PUT", path, body);
    found.reload();
    notify(notice);
  }
  const save = (form) => change({ cache_control: form.get("cache_control").trim(), edge_responses: form.has("edge_responses") }, "Caching is saved.");
  return html`
    <${Section} title="Caching">
      <${Waiting} loaded=${found}>${({ cache_control, edge_responses }) => html`
        <div class="inline">
          <span>${cache_control ? html`Public objects have <code>${cache_control}</code>, unless they have their own Cache-Control.` : "Objects have no Cache-Control but their own."}
            ${edge_responses ? " Edges answer public reads by themselves." : " Edges ask the cluster at each read."}</span>
          ${edge_responses && html`<button class="secondary" onClick=${() => change({}, "Edges drop the responses of this bucket.").catch(failed)}>Purge the edges</button>`}
          <button class="secondary" onClick=${() => setEditing(true)}>Change the caching</button>
        </div>
        ${isEditing && html`
          <${FormDialog} title="Caching" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
            <label>Cache-Control of public objects that have none
              <input name="cache_control" defaultValue=${cache_control} maxlength="256" placeholder="public, max-age=3600" spellcheck="false" autocapitalize="off" /></label>
            <label><input type="checkbox" role="switch" name="edge_responses" defaultChecked=${edge_responses} /> Edges may answer public reads without asking the cluster. A change then takes up to a second.</label>
          <//>
        `}
      `}<//>
    <//>
  `;
}
