// The website of a bucket: its addresses, its index page and its error page.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { WhenLoaded, useLoaded } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { notify, notifyError } from "../../parts/notices.js";

export function Website({ bucket }) {
  const path = bucketPath(bucket, "/website");
  const found = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [path]);
  const [isEditing, setEditing] = useState(false);
  async function change(method, body, notice) {
    await callApi(method, path, body).finally(found.reload);
    notify(notice);
  }
  const save = (form) => change("PUT", { index: form.get("index"), error: form.get("error") || null, rules: found.data.website?.rules ?? [] }, "The website is saved.");
  return html`
    <${WhenLoaded} loaded=${found}>${({ website, hosts }) => html`
      <div class="inline">
        <span>${website ? "The public objects of this bucket are" : "Off. The public objects of this bucket can be"} served as a website${hosts.length
          ? html`, on the object port of <strong>${hosts.join(", ")}</strong>.` : ", once an administrator adds a host name to s3.websites."}
          ${website?.rules && ` It has ${plural(website.rules.length, "redirect rule")}.`}
          ${website?.redirect_all && ` All requests are redirected to ${website.redirect_all.host}.`}</span>
        ${!website?.redirect_all && html`<button class="secondary" onClick=${() => setEditing(true)}>${website ? "Change the pages" : "Serve as a website"}</button>`}
        ${website && html`<button class="secondary" onClick=${() => change("DELETE", undefined, "The website is off.").catch(notifyError)}>Turn off</button>`}
      </div>
      ${isEditing && html`
        <${FormDialog} title="Website" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
          <div class="pair">
            <label>Index page<input name="index" required defaultValue=${website?.index ?? "index.html"} spellcheck="false" autocapitalize="off" /></label>
            <label>Error page<input name="error" defaultValue=${website?.error ?? ""} placeholder="404.html" spellcheck="false" autocapitalize="off" /></label>
          </div>
        <//>
      `}
    `}<//>
  `;
}
