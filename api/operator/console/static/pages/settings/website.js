// The website of a bucket: its addresses, its index page and its error page.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, getter, queryString } from "../../parts/api.js";
import { openConfirm } from "../../parts/dialog.js";
import { Problem } from "../../parts/fields.js";
import { plural } from "../../parts/format.js";
import { Field, Switch } from "../../parts/inputs.js";
import { describeAccess } from "../../parts/public_access_badge.js";
import { SettingRow } from "../../parts/rows.js";
import { warnIfStillPublic } from "./access.js";

const PUBLIC_PARTS = { public: "all", "partly public": "some", "may be public": "some" };

// Returns which objects can be read without a key: "all", "some" or "none", or undefined if the user may not see that.
async function loadPublicPart(bucket, signal) {
  const report = await getter(bucketPath(bucket, "/access"))(signal).catch((error) => {
    if (error.code !== "AccessDenied") throw error;
  });
  return report && (PUBLIC_PARTS[describeAccess(report)[0]] ?? "none");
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

const notes = ({ website, publicPart }) => website?.index && publicPart === "none" && html`
  <${Problem} kind="warn" text="The bucket is private, so visitors of the website get the error 403." />
`;

const fields = ({ website, publicPart }) => (website?.redirect_all ? html`<${Field} label="Redirect all requests to" name="host" required value=${website.redirect_all.host} />` : html`
  <div class="pair">
    <${Field} label="Index page" name="index" required value=${website?.index ?? "index.html"} />
    <${Field} label="Error page" name="error" value=${website?.error} placeholder="404.html" />
  </div>
  ${publicPart && publicPart !== "all" && html`
    <${Switch} name="public">Let everybody read the objects of this bucket, but not list them<//>
    <p class="muted">Without this, visitors get the error 403 for ${publicPart === "none" ? "every page" : "each page that is not public"}.</p>
  `}
`);

const websiteOf = (draft, before) => (before?.redirect_all
  ? { redirect_all: { ...before.redirect_all, host: draft.get("host")?.trim() } }
  : { ...before, index: draft.get("index"), error: draft.get("error") || null });

export function Website({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/website");
  async function load(signal) {
    const [report, publicPart, { url }] = await Promise.all([getter(path)(signal), loadPublicPart(bucket, signal), getter("/endpoint")(signal)]);
    return { ...report, publicPart, endpoint: url };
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
