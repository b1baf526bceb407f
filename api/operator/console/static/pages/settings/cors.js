// The CORS rules of a bucket: the sites whose scripts may use it.

import { html } from "../../vendor/preact.js";
import { s3Path, storedDocument } from "../../parts/api.js";
import { WhenLoaded, useCurrent } from "../../parts/fields.js";
import { FieldError } from "../../parts/form.js";
import { Checkboxes, Field, splitList } from "../../parts/inputs.js";
import { AddRow, ItemRow } from "../../parts/rows.js";
import { ruleList } from "./rule_list.js";

const METHODS = ["GET", "PUT", "POST", "DELETE", "HEAD"];
const NEW_RULE = { AllowedOrigin: [], AllowedMethod: ["GET"], AllowedHeader: ["*"], ExposeHeader: ["ETag"] };

const rulesOf = ({ value }) => value?.CORSRule ?? [];
const sitesOf = (rule) => rule.AllowedOrigin.join(", ");

// A CORS rule needs no ID, so it is recognized by its content, or else by its sites.
function findRule(rules, rule) {
  const similar = rules.filter((one) => (rule.ID ? one.ID === rule.ID : sitesOf(one) === sitesOf(rule)));
  return similar.find((one) => JSON.stringify(one) === JSON.stringify(rule)) ?? (similar.length === 1 ? similar[0] : undefined);
}

// Returns an origin as browsers send it: in lower case, and without a final slash or a default port.
function normalizeOrigin(text) {
  if (text === "*") return text;
  const [, scheme, host] = /^([a-z][a-z0-9+.-]*):\/\/([^/?#@]+)\/?$/.exec(text.toLowerCase()) ?? [];
  if (!host) throw new FieldError("sites", `The site \`${text}\` must have a scheme and no path, such as \`https://www.example.com\`.`);
  const origin = `${scheme}://${host}`;
  const isWebSite = scheme.startsWith("http") && !host.includes("*");
  if (isWebSite && !URL.canParse(origin)) throw new FieldError("sites", `The site \`${text}\` has an invalid host or port.`);
  return isWebSite ? new URL(origin).origin : origin;
}

const fields = (rule) => html`
  <${Field} label="Sites" name="sites" required value=${sitesOf(rule)} placeholder="https://www.example.com" hint="Separate several with commas. * stands for any text." />
  <${Checkboxes} legend="Methods" name="methods" values=${rule.AllowedMethod} options=${METHODS} />
`;

function ruleOf(draft, before) {
  const AllowedOrigin = splitList(draft.get("sites")).map((site) => (before.AllowedOrigin.includes(site) ? site : normalizeOrigin(site)));
  if (!draft.has("methods")) throw new FieldError("methods", "Choose at least one method.");
  return { ...before, AllowedOrigin, AllowedMethod: [...new Set([...before.AllowedMethod, ...METHODS])].filter((one) => draft.getAll("methods").includes(one)) };
}

export function CorsRules({ bucket, mayChange }) {
  const { load, save } = storedDocument(s3Path(bucket, "", "cors"));
  const found = useCurrent(load);
  const list = ruleList({ load, rulesOf, find: findRule, save: (CORSRule, loaded) => save(CORSRule.length ? { CORSRule } : null, loaded), notice: "The CORS rules are saved." });
  const edit = (rule) => list.edit(rule, { title: "CORS rule", blank: NEW_RULE, fields, ruleOf, fieldOf: "sites" });
  return html`
    <${WhenLoaded} loaded=${found}>${(loaded) => html`
      ${rulesOf(loaded).map((rule) => html`
        <${ItemRow} name=${`the rule for ${sitesOf(rule)}`} mayChange=${mayChange} onChange=${() => edit(rule)} onRemove=${() => list.remove(rule, `The rule for ${sitesOf(rule)} will be removed.`)}>
          <strong>${sitesOf(rule)}</strong>: ${rule.AllowedMethod.join(", ")}
        <//>
      `)}
      <${AddRow} label="Add a site" onAdd=${mayChange && (() => edit(null))}>
        ${rulesOf(loaded).length ? "Scripts on these sites may use the bucket." : "No rules, so the cluster's setting for allowed origins applies. Add the sites whose scripts may use the bucket."} Their requests still need permission.
      <//>
    `}<//>
  `;
}
