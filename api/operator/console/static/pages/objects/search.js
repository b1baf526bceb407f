// Finds the objects below a folder by name, type, tags, metadata, size and date. The URL has the conditions.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { bucketPath, call, query } from "../../parts/api.js";
import { Empty, Problem } from "../../parts/fields.js";
import { plural, size, when } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { go, to } from "../../parts/route.js";

const STEP = 200; // The search pauses after this many further objects.
const MIB = 2 ** 20;

const FIELDS = [
  [["tags", "Tags", { placeholder: "Such as team=sales, draft" }], ["meta", "Metadata", { placeholder: "Such as author=ann" }]],
  [["match", "Name", { placeholder: "Such as *.jpg" }], ["type", "Content type", { placeholder: "Such as image/*" }]],
  [["larger", "Larger than, in MiB", { type: "number", min: 0, step: "any" }], ["smaller", "Smaller than, in MiB", { type: "number", min: 0, step: "any" }]],
  [["created_after", "Stored after", { type: "datetime-local" }], ["created_before", "Stored before", { type: "datetime-local" }]],
];

// `a=1, b` as a query string. A name alone matches every value.
const pairs = (text) => String(new URLSearchParams(text.split(",").filter((one) => one.trim()).map((one) => {
  const [name, ...value] = one.split("=");
  return [name.trim(), value.length ? value.join("=").trim() : "*"];
})));
const bytes = (text) => Math.round(text * MIB);
const time = (text) => new Date(text).toJSON() ?? text;
const SENT = { tags: pairs, meta: pairs, match: String, type: String, larger: bytes, smaller: bytes, created_after: time, created_before: time };

function Results({ bucket, parameters }) {
  const [{ objects, denied, cursor, error }, setFound] = useState({ objects: [], denied: 0 });
  const [wanted, setWanted] = useState(STEP);
  const isSearching = cursor !== null && !error && objects.length < wanted;
  useEffect(() => {
    if (!isSearching) return undefined;
    const aborter = new AbortController();
    call("GET", bucketPath(bucket, `/search${query({ ...parameters, limit: STEP, cursor })}`), undefined, { signal: aborter.signal }).then(
      (page) => setFound({ objects: [...objects, ...page.objects], denied: denied + page.denied, cursor: page.cursor }),
      (failure) => aborter.signal.aborted || setFound({ objects, denied, cursor, error: failure }),
    );
    return () => aborter.abort();
  }, [cursor, isSearching]);
  const place = (key) => to(["buckets", bucket, key.slice(0, key.lastIndexOf("/") + 1)], { show: key });
  return html`
    <section class="card">
      ${denied > 0 && html`<p class="problem"><${Icon} name="alert" /> Left out: ${plural(denied, "object")} whose tags or metadata you may not read.</p>`}
      ${cursor === null && !objects.length ? html`<${Empty} icon="search" title="No object was found" />` : html`
        <ol class="found" aria-label="Objects found">
          ${objects.map((one) => html`<li key=${one.key}><a href=${place(one.key)}>${one.key}</a><span class="soft">${size(one.size)}, ${when(one.created)}</span></li>`)}
        </ol>
        <div class="inline">
          <span class="soft" role="status" aria-busy=${String(isSearching)}>${plural(objects.length, "object")} found${cursor === null ? "" : " so far"}</span>
          ${cursor !== null && !error && html`
            <button class="secondary" onClick=${() => setWanted(isSearching ? 0 : objects.length + STEP)}>${isSearching ? "Stop" : "Continue"}</button>
          `}
        </div>
      `}
      ${error && html`<${Problem} error=${error} retry=${() => setFound({ objects, denied, cursor })} />`}
    </section>
  `;
}

export function Search({ route: { name: bucket, rest: prefix, query: given } }) {
  const [round, setRound] = useState(0);
  const conditions = Object.keys(SENT).filter((name) => given[name]).map((name) => [name, SENT[name](given[name])]);
  const search = JSON.stringify([bucket, prefix, given]);
  function submit(event) {
    event.preventDefault();
    go(["search", bucket, prefix], Object.fromEntries(new FormData(event.target)));
    setRound(round + 1);
  }
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          <li><a href=${to(["buckets"])}>Buckets</a></li>
          <li><a href=${to(["buckets", bucket, prefix])}>${prefix ? `${bucket}/${prefix}` : bucket}</a></li>
          <li><a aria-current="page">Search</a></li>
        </ol></nav>
      </header>
      <form class="card" key=${search} onSubmit=${submit}>
        ${FIELDS.map((row) => html`<div class="pair">${row.map(([name, label, more]) => html`
          <label>${label}<input name=${name} defaultValue=${given[name] ?? ""} spellcheck="false" autocapitalize="off" ...${more} /></label>
        `)}</div>`)}
        <div class="inline"><span class="soft">An object must meet all conditions.</span><button><${Icon} name="search" /> Search</button></div>
      </form>
      ${(conditions.length > 0 || round > 0) && html`<${Results} key=${search + round} bucket=${bucket} parameters=${{ prefix, ...Object.fromEntries(conditions) }} />`}
    </main>
  `;
}
