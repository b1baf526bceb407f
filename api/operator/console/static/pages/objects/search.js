// Searches a folder by name, type, tags, metadata, size and date. The search conditions are stored in the URL.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { Empty, LoadError } from "../../parts/fields.js";
import { formatSize, plural, shortTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { navigate, routeUrl } from "../../parts/route.js";

const STEP = 200; // The search pauses each time it has found this many more objects.
const MIB = 2 ** 20;

const FIELDS = [
  [["tags", "Tags", { placeholder: "Such as team=sales, draft" }], ["meta", "Metadata", { placeholder: "Such as author=ann" }]],
  [["words", "Name contains", { placeholder: "Such as report .pdf" }], ["type", "Content type", { placeholder: "Such as image/*" }]],
  [["larger", "Larger than, in MiB", { type: "number", min: 0, step: "any" }], ["smaller", "Smaller than, in MiB", { type: "number", min: 0, step: "any" }]],
  [["created_after", "Stored after", { type: "datetime-local" }], ["created_before", "Stored before", { type: "datetime-local" }]],
];

// Converts text such as `a=1, b` to a query string. A name without a value matches any value.
const pairsToQuery = (text) => String(new URLSearchParams(text.split(",").filter((one) => one.trim()).map((one) => {
  const [name, ...value] = one.split("=");
  return [name.trim(), value.length ? value.join("=").trim() : "*"];
})));
const mibToBytes = (text) => Math.round(text * MIB);
const toIsoTime = (text) => new Date(text).toJSON() ?? text;
const CONVERTERS = { tags: pairsToQuery, meta: pairsToQuery, words: String, type: String, larger: mibToBytes, smaller: mibToBytes, created_after: toIsoTime, created_before: toIsoTime };
const PARAMETERS = { words: "contains" }; // A field with that name would hide the form's method `contains`.

function Results({ bucket, parameters }) {
  const [{ objects, denied, cursor, error }, setFound] = useState({ objects: [], denied: 0 });
  const [wanted, setWanted] = useState(STEP);
  const isSearching = cursor !== null && !error && objects.length < wanted;
  useEffect(() => {
    if (!isSearching) return undefined;
    const aborter = new AbortController();
    callApi("GET", bucketPath(bucket, `/search${queryString({ ...parameters, limit: STEP, cursor })}`), undefined, { signal: aborter.signal }).then(
      (page) => setFound({ objects: [...objects, ...page.objects], denied: denied + page.denied, cursor: page.cursor }),
      (failure) => aborter.signal.aborted || setFound({ objects, denied, cursor, error: failure }),
    );
    return () => aborter.abort();
  }, [cursor, isSearching]);
  const objectUrl = (key) => routeUrl(["buckets", bucket, key.slice(0, key.lastIndexOf("/") + 1)], { show: key });
  return html`
    <section class="card">
      ${denied > 0 && html`<p class="problem"><${Icon} name="alert" /> Skipped: ${plural(denied, "object")} whose tags or metadata you may not read.</p>`}
      ${cursor === null && !objects.length ? html`<${Empty} icon="search" title="No object was found" />` : html`
        <ol class="found" aria-label="Objects found">
          ${objects.map((one) => html`<li key=${one.key}><a href=${objectUrl(one.key)}>${one.key}</a><span class="muted">${formatSize(one.size)}, ${shortTime(one.created)}</span></li>`)}
        </ol>
        <div class="inline">
          <span class="muted" role="status" aria-busy=${String(isSearching)}>${plural(objects.length, "object")} found${cursor === null ? "" : " so far"}</span>
          ${cursor !== null && !error && html`
            <button class="secondary" onClick=${() => setWanted(isSearching ? 0 : objects.length + STEP)}>${isSearching ? "Stop" : "Continue"}</button>
          `}
        </div>
      `}
      ${error && html`<${LoadError} error=${error} retry=${() => setFound({ objects, denied, cursor })} />`}
    </section>
  `;
}

export function Search({ route: { name: bucket, rest: prefix, query: given } }) {
  const [round, setRound] = useState(0);
  const conditions = Object.keys(CONVERTERS).filter((name) => given[name]).map((name) => [PARAMETERS[name] ?? name, CONVERTERS[name](given[name])]);
  const search = JSON.stringify([bucket, prefix, given]);
  function submit(event) {
    event.preventDefault();
    navigate(["search", bucket, prefix], Object.fromEntries(new FormData(event.target)));
    setRound(round + 1);
  }
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          <li><a href=${routeUrl(["buckets"])}>Buckets</a></li>
          <li><a href=${routeUrl(["buckets", bucket, prefix])}>${prefix ? `${bucket}/${prefix}` : bucket}</a></li>
          <li><a aria-current="page">Search</a></li>
        </ol></nav>
      </header>
      <form class="card" key=${search} onSubmit=${submit}>
        ${FIELDS.map((row) => html`<div class="pair">${row.map(([name, label, more]) => html`
          <label>${label}<input name=${name} defaultValue=${given[name] ?? ""} autocapitalize="off" ...${more} /></label>
        `)}</div>`)}
        <div class="inline"><span class="muted">An object must meet all conditions.</span><button><${Icon} name="search" /> Search</button></div>
      </form>
      ${(conditions.length > 0 || round > 0) && html`<${Results} key=${search + round} bucket=${bucket} parameters=${{ prefix, ...Object.fromEntries(conditions) }} />`}
    </main>
  `;
}
