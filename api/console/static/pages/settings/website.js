// The website of a bucket: its addresses, its index page and its error page.

import { html } from "../../vendor/preact.js";
import { bucketPath, call } from "../../parts/api.js";
import { Waiting, useLoaded } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { failed, notify } from "../../parts/notices.js";

export function Website({ bucket }) {
  const path = bucketPath(bucket, "/website");
  const found = useLoaded((signal) => call("GET", path, undefined, { signal }), [path]);
  const change = (method, body, notice) => call(method, path, body).then(() => {
    found.reload();
    notify(notice);
  }, failed);
  function save(event) {
    event.preventDefault();
    const { index, error } = Object.fromEntries(new FormData(event.target));
    change("PUT", { index, error: error || null, rules: found.data.website?.rules ?? [] }, "The website is saved.");
  }
  const off = html`<button type="button" class="secondary" onClick=${() => change("DELETE", undefined, "The website is off.")}>Turn off</button>`;
  return html`
    <${Waiting} loaded=${found}>${({ website, hosts }) => html`
      <p class="soft">${website ? "Browsers get" : "Browsers can get"} the public objects of this bucket as a website${hosts.length
        ? html`, on the object port of <strong>${hosts.join(", ")}</strong>.` : ", once an operator adds a host name to s3.websites."}
        ${website?.rules && ` It has ${plural(website.rules.length, "redirect rule")}.`}</p>
      ${website?.redirect_all ? html`<div class="inline"><span>All requests are redirected to ${website.redirect_all.host}.</span>${off}</div>` : html`
        <form onSubmit=${save} key=${JSON.stringify(website)}>
          <label>Index page<input name="index" required defaultValue=${website?.index ?? "index.html"} spellcheck="false" autocapitalize="off" /></label>
          <label>Error page<input name="error" defaultValue=${website?.error ?? ""} placeholder="404.html" spellcheck="false" autocapitalize="off" /></label>
          <div class="actions"><button type="submit" class="secondary">${website ? "Save the website" : "Serve as a website"}</button>${website && off}</div>
        </form>
      `}
    `}<//>
  `;
}
