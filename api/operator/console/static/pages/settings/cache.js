// The cache settings of a bucket: its default Cache-Control header, and whether edges may respond without contacting
// the origin.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { notify, notifyError } from "../../parts/notices.js";

export function Caching({ bucket }) {
  const path = bucketPath(bucket, "/caching");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function change(body, notice) {
    await callApi("PUT", path, body);
    found.reload();
    notify(notice);
  }
  const save = (form) => change({ cache_control: form.get("cache_control").trim(), edge_responses: form.has("edge_responses") }, "The cache settings are saved.");
  return html`
    <${Section} title="Caching">
      <${WhenLoaded} loaded=${found}>${({ cache_control, edge_responses }) => html`
        <div class="inline">
          <span>${cache_control ? html`Public objects are served with <code>${cache_control}</code>, unless they have their own Cache-Control.` : "No default Cache-Control is set."}
            ${edge_responses ? " Edges serve public reads without contacting the cluster." : " Edges check with the cluster on every read."}</span>
          ${edge_responses && html`<button class="secondary" onClick=${() => change({}, "Edges are purging their cached responses for this bucket.").catch(notifyError)}>Purge the edges</button>`}
          <button class="secondary" onClick=${() => setEditing(true)}>Change the caching</button>
        </div>
        ${isEditing && html`
          <${FormDialog} title="Caching" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
            <label>Default Cache-Control for public objects
              <input name="cache_control" defaultValue=${cache_control} maxlength="256" placeholder="public, max-age=3600" spellcheck="false" autocapitalize="off" /></label>
            <label><input type="checkbox" role="switch" name="edge_responses" defaultChecked=${edge_responses} /> Edges may serve public reads without contacting the cluster. Changes then take up to a second to appear.</label>
          <//>
        `}
      `}<//>
    <//>
  `;
}
