// The CORS rules of a bucket: the sites whose scripts may use it.

import { html, useState } from "../../vendor/preact.js";
import { callApi, defaultIfNotFound, s3Path } from "../../parts/api.js";
import { Section, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { notify, notifyError } from "../../parts/notices.js";

const METHODS = ["GET", "PUT", "POST", "DELETE", "HEAD"];

export function CorsRules({ bucket }) {
  const path = s3Path(bucket, "", "cors");
  const [rules, setRules] = useState(null);
  const found = useLoaded(async (signal) => (await callApi("GET", path, undefined, { signal }).catch(defaultIfNotFound({}))).CORSRule ?? [], [path]);
  const change = (index, part) => setRules((rules ?? found.data).map((rule, at) => (at === index ? { ...rule, ...part } : rule)));
  async function save(event) {
    event.preventDefault();
    const CORSRule = rules.map((rule) => ({ ...rule, AllowedOrigin: rule.AllowedOrigin.map((each) => each.trim()).filter(Boolean) }));
    try {
      await (CORSRule.length ? callApi("PUT", path, { CORSRule }) : callApi("DELETE", path));
      setRules(null);
      found.reload();
      notify("The CORS rules are saved.");
    } catch (error) {
      notifyError(error);
    }
  }
  const add = () => setRules([...(rules ?? found.data), { AllowedOrigin: ["https://"], AllowedMethod: ["GET"], AllowedHeader: ["*"], ExposeHeader: ["ETag"] }]);
  return html`
    <${Section} title="Cross-origin access (CORS)">
      <${WhenLoaded} loaded=${found}>${(saved) => html`
        <div class="inline"><span>${(rules ?? saved).length ? "Scripts on these sites may use the bucket." : "No rules, so the cluster's setting for allowed origins applies. Add the sites whose scripts may use the bucket."} Their requests still need permission.</span>
          <button class="secondary" onClick=${add}><${Icon} name="plus" /> Add a site</button></div>
        <form onSubmit=${save}>
          ${(rules ?? saved).map((rule, index) => html`
            <fieldset class="rule">
              <label>Site<input required value=${rule.AllowedOrigin.join(", ")} placeholder="https://www.example.com" spellcheck="false" autocapitalize="off"
                onInput=${(event) => change(index, { AllowedOrigin: event.target.value.split(",") })} /></label>
              <div class="choices" role="group" aria-label="Methods">
                ${METHODS.map((method) => html`
                  <label><input type="checkbox" checked=${rule.AllowedMethod.includes(method)} onChange=${(event) => change(index, {
                    AllowedMethod: METHODS.filter((each) => (each === method ? event.target.checked : rule.AllowedMethod.includes(each))),
                  })} /> ${method}</label>
                `)}
              </div>
              <button type="button" class="quiet" aria-label="Remove this site" onClick=${() => setRules((rules ?? saved).filter((_, at) => at !== index))}><${Icon} name="trash" /></button>
            </fieldset>
          `)}
          ${rules && html`<div class="actions"><button type="submit">Save</button><button type="button" class="secondary" onClick=${() => setRules(null)}>Undo</button></div>`}
        </form>
      `}<//>
    <//>
  `;
}
