// The website of a bucket: its addresses, its index page and its error page.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, getter, queryString } from "../../parts/api.js";
import { openConfirm } from "../../parts/dialog.js";
import { Problem } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { Field, Switch } from "../../parts/inputs.js";
import { SettingRow } from "../../parts/rows.js";
import { warnIfStillPublic } from "./access.js";

// Returns whether some objects can be read without a key, or undefined if the user may not see that.
async function loadIsPublic(bucket, signal) {
  const report = await getter(bucketPath(bucket, "/access"))(signal).catch((error) => {
    if (error.code !== "AccessDenied") throw error;
  });
  return report && (report.access === "public-read" || Boolean(report.still_public?.length));
}

// Returns the address of the website with the name `host`, on the object port at `endpoint`.
const addressOf = (host, endpoint) => Object.assign(new URL(endpoint || location.origin), { hostname: host }).origin;

const summary = ({ website, hosts, endpoint }) => html`
  ${website ? "The public objects of this bucket are" : "Off. The public objects of this bucket can be"} served as a website
  ${hosts.map((host) => addressOf(host, endpoint)).map((url, at) => html`${at ? " and " : " at "}${website ? html`<a href=${url} target="_blank" rel="noopener">${url}</a>` : url}`)}
  ${hosts.length ? "." : ", once an administrator adds a host name to s3.websites."}
  ${website?.rules && ` It has ${plural(website.rules.length, "redirect rule")}.`}
  ${website?.redirect_all && ` All requests are redirected to ${website.redirect_all.host}.`}
`;

const notes = ({ website, isPublic }) => website?.index && isPublic === false && html`
  <${Problem} kind="warn" text="The bucket is private, so visitors of the website get the error 403." />
`;

const fields = ({ website, isPublic }) => (website?.redirect_all ? html`<${Field} label="Redirect all requests to" name="host" required value=${website.redirect_all.host} />` : html`
  <div class="pair">
    <${Field} label="Index page" name="index" required value=${website?.index ?? "index.html"} />
    <${Field} label="Error page" name="error" value=${website?.error} placeholder="404.html" />
  </div>
  ${isPublic === false && html`
    <${Switch} name="public">Let everybody read the objects of this bucket, but not list them<//>
    <p class="muted">The bucket is private. Without this, visitors get the error 403.</p>
  `}
`);

const websiteOf = (draft, before) => (before?.redirect_all
  ? { redirect_all: { ...before.redirect_all, host: draft.get("host")?.trim() } }
  : { ...before, index: draft.get("index"), error: draft.get("error") || null });

export function Website({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/website");
  async function load(signal) {
    const [report, isPublic, { url }] = await Promise.all([getter(path)(signal), loadIsPublic(bucket, signal), getter("/endpoint")(signal)]);
    return { ...report, isPublic, endpoint: url };
  }
  const form = {
    title: "Website",
    edited: ({ website }) => website,
    fields,
    onSubmit: (draft, { website }) => callApi("PUT", path + queryString({ public: draft.has("public") || null }), websiteOf(draft, website)),
    notice: "The website is saved.",
  };
  const turnOff = () => openConfirm({
    title: "Turn off the website",
    action: "Turn off",
    text: "The website's settings and redirect rules will be removed. The objects are kept.",
    onSubmit: () => callApi("DELETE", path).catch(warnIfStillPublic),
    notice: "The website is off.",
  });
  return html`
    <${SettingRow} load=${load} label=${({ website }) => (website ? "Change the pages" : "Serve as a website")} form=${mayChange && form} notes=${notes}
      actions=${({ website }) => website && html`<button class="secondary" onClick=${turnOff}>Turn off</button>`}>${summary}<//>
  `;
}
