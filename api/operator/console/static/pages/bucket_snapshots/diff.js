// The differences between two states of a bucket. The URL parameters `from` and `to` are snapshots or times; an empty
// `to` means the current state.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { Badge, Empty, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { formatSize, plural } from "../../parts/format.js";
import { navigate } from "../../parts/route.js";
import { Icon } from "../../parts/icons.js";
import { TimelineBreadcrumbs, pointName } from "./points.js";

const STEP = 200; // The page first loads this many differences.

const KINDS = { added: "good", changed: "warn", deleted: "bad" };

async function loadDifferences(bucket, parameters, wanted, signal) {
  const differences = [];
  let cursor;
  do {
    const page = await callApi("GET", bucketPath(bucket, `/diff${queryString({ ...parameters, limit: Math.min(1000, wanted - differences.length), cursor })}`), undefined, { signal });
    differences.push(...page.differences);
    cursor = page.cursor;
  } while (cursor && differences.length < wanted);
  return { differences, more: Boolean(cursor) };
}

const sizes = (one) => [one.old, one.new].filter(Boolean).map((state) => formatSize(state.size)).join(" → ");

export function Diff({ route: { name: bucket, query: { from = "", to = "" } } }) {
  const [prefix, setPrefix] = useState("");
  const [wanted, setWanted] = useState(STEP);
  const past = useLoaded((signal) => callApi("GET", bucketPath(bucket, "/snapshots"), undefined, { signal }), [bucket]);
  const found = useLoaded((signal) => loadDifferences(bucket, { from, to, prefix }, wanted, signal), [JSON.stringify([from, to, prefix]), wanted]);
  const points = [...new Set([...(past.data?.snapshots ?? []).map(({ label }) => label).reverse(), from, to])].filter(Boolean);
  const choice = (label, name, value, first) => html`
    <label>${label}<select value=${value} onChange=${(event) => navigate(["diff", bucket], { from, to, [name]: event.target.value })}>
      ${first}${points.map((point) => html`<option key=${point} value=${point}>${pointName(point)}</option>`)}
    </select></label>
  `;
  return html`
    <main>
      <header class="title">
        <${TimelineBreadcrumbs} bucket=${bucket} below=${[["Changes"]]} />
        <label class="search"><span class="hidden">Only keys that begin with</span><${Icon} name="search" />
          <input type="search" placeholder="Key begins with" value=${prefix} onInput=${(event) => { setPrefix(event.target.value); setWanted(STEP); }} /></label>
      </header>
      <section class="card events differences">
        <div class="pair">${choice("From", "from", from)}${choice("To", "to", to, html`<option value="">Now</option>`)}</div>
        <${WhenLoaded} loaded=${found}>${({ differences, more }) => (!differences.length ? html`<${Empty} icon="check" title="No differences" />` : html`
          <ol aria-label="Differences">
            ${differences.map((one) => html`<li key=${one.key}><${Badge} kind=${KINDS[one.change]}>${one.change}<//><span>${one.key}</span><span class="muted">${sizes(one)}</span></li>`)}
          </ol>
          ${more ? html`<button class="secondary" onClick=${() => setWanted(5 * wanted)}>Show more</button>` : html`<p class="muted">${plural(differences.length, "difference")}</p>`}
        `)}<//>
      </section>
    </main>
  `;
}
