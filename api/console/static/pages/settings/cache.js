// What caches may keep of a bucket: its default Cache-Control, and whether edges answer without the origin.

import { html } from "../../vendor/preact.js";
import { bucketPath, call } from "../../parts/api.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { failed, notify } from "../../parts/notices.js";

export function Caching({ bucket }) {
  const path = bucketPath(bucket, "/caching");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path]);
  const change = (body, notice) => call("PUT", path, body).then(() => {
    found.reload();
    notify(notice);
  }, failed);
  function save(event) {
    event.preventDefault();
    const form = new FormData(event.target);
    change({ cache_control: form.get("cache_control").trim(), edge_responses: form.has("edge_responses") }, "Caching is saved.");
  }
  return html`
    <section class="card">
      <h2>Caching</h2>
      <${Waiting} loaded=${found}>${({ cache_control, edge_responses }) => html`
        <form onSubmit=${save} key=${`${edge_responses} ${cache_control}`}>
          <label>Cache-Control of public objects that have none
            <input name="cache_control" defaultValue=${cache_control} maxlength="256" placeholder="public, max-age=3600" spellcheck="false" autocapitalize="off" /></label>
          <label><input type="checkbox" name="edge_responses" defaultChecked=${edge_responses} /> Edges may answer public reads without asking the cluster. A change then takes up to a second.</label>
          <div class="actions">
            <button type="submit" class="secondary">Save caching</button>
            ${edge_responses && html`<button type="button" class="secondary" onClick=${() => change({}, "Edges drop the responses of this bucket.")}>Purge the edges</button>`}
          </div>
        </form>
      `}<//>
    </section>
  `;
}
