// A run of a full backup, folder by folder, and the dialog that brings objects back from it.

import { html, useEffect, useMemo, useState } from "../../vendor/preact.js";
import { call, postSlow } from "../../parts/api.js";
import { Dialog, FormDialog } from "../../parts/dialog.js";
import { Empty, Problems, Waiting, useLoaded } from "../../parts/fields.js";
import { count, fullTime, lastName, plural, sentence, size, when } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { go, to } from "../../parts/route.js";

const PATH = "/operator/backups/get";
const POLL_MS = 5000;

const Outcome = ({ done, onClose }) => html`
  <${Dialog} title=${done.failed ? "Not all objects are back" : "Done"} onClose=${onClose}>
    <p role="status">${plural(done.restored, "object is", "objects are")} back (${size(done.size)}).
      ${done.present > 0 && ` ${plural(done.present, "was", "were")} there already.`}
      ${done.left_out > 0 && ` ${plural(done.left_out, "former version was", "former versions were")} left out.`}</p>
    ${done.notes.map((note) => html`<p>${sentence(note)}</p>`)}
    ${done.newer > 0 && html`<${Problems} title=${`${count(done.newer)} kept:`} items=${done.newer_keys.map((key) => ({ key, message: "the bucket has a different object" }))} />`}
    ${done.failed > 0 && html`<${Problems} title=${`${count(done.failed)} failed:`} items=${done.failures} />`}
  <//>
`;

function BringBack({ request, onClose }) {
  const [done, setDone] = useState(null);
  const aborter = useMemo(() => new AbortController(), []);
  useEffect(() => () => aborter.abort(), []);
  async function submit(form) {
    setDone(await postSlow(PATH, { ...request, into: form.get("into").trim(), overwrite: form.has("overwrite") }, aborter.signal));
  }
  if (done) return html`<${Outcome} done=${done} onClose=${onClose} />`;
  return html`
    <${FormDialog} stays title="Bring back from the backup" action="Bring back" onSubmit=${submit} onClose=${onClose}>
      <p><strong class="break">${request.bucket}/${request.prefix}</strong> returns with its versions and dates. The work goes on if you close this dialog or the console.</p>
      <label>Into the bucket<input name="into" defaultValue=${request.bucket} required autocapitalize="off" spellcheck="false" />
        <small>A missing bucket is created.</small></label>
      <label><input type="checkbox" name="overwrite" role="switch" /> Also replace different objects</label>
    <//>
  `;
}

// The latest restore of this host, which goes on without the console.
function Latest() {
  const [latest, setLatest] = useState(null);
  const [isShown, setShown] = useState(false);
  const fail = (error) => setLatest((before) => ({ ...before, error: error.message }));
  const read = () => call("GET", PATH).then(setLatest, fail);
  useEffect(() => {
    if (latest && !latest.running) return undefined;
    const timer = setTimeout(read, latest ? POLL_MS : 0);
    return () => clearTimeout(timer);
  }, [latest]);
  const { request, began_ms: began, running, outcome, error } = latest ?? {};
  return request && html`
    <section class="card">
      <header><h2>Latest restore</h2>
        ${running && html`<button class="secondary" onClick=${() => call("DELETE", PATH).then(read, fail)}>Stop the restore</button>`}
        ${outcome && html`<button class="secondary" onClick=${() => setShown(true)}>Show the result</button>`}</header>
      <p class="break">${request.bucket}/${request.prefix} into ${request.into || request.bucket}, begun ${fullTime(began)}${running && html`<progress aria-label="Restore" />`}</p>
      ${outcome?.failed > 0 && html`<p class="problem"><${Icon} name="alert" /> Not all objects are back.</p>`}
      ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${sentence(error)}</p>`}
      ${isShown && outcome && html`<${Outcome} done=${outcome} onClose=${() => setShown(false)} />`}
    </section>
  `;
}

export function Saved({ route: { name: bucket, rest: prefix, query: { destination = "", run, after = "" } } }) {
  const [chosen, setChosen] = useState(null);
  const [closed, setClosed] = useState(0);
  const request = { destination, run, bucket, prefix, after };
  const loaded = useLoaded((signal) => postSlow("/operator/backups/ls", request, signal), [JSON.stringify(request)]);
  const kept = run ? { destination, run } : { destination };
  const names = prefix.split("/").slice(0, -1);
  const folderAt = (depth) => names.slice(0, depth).map((name) => `${name}/`).join("");
  const steps = [[destination, to(["backup"], kept)], ...(bucket ? [bucket, ...names] : []).map((name, depth) => [name, to(["backup", bucket, folderAt(depth)], kept)])];
  const search = (event) => {
    event.preventDefault();
    go(["backup", bucket, folderAt(names.length) + new FormData(event.target).get("start")], kept);
  };
  const row = (entry, shownRun) => {
    const [name, place] = bucket ? [lastName(entry.key) || entry.key, { bucket, prefix: entry.key }] : [entry.key, { bucket: entry.key, prefix: "" }];
    const isObject = entry.size !== undefined;
    return html`
      <tr key=${entry.key}>
        <th scope="row" class="break">${isObject ? name : html`<a href=${to(["backup", place.bucket, place.prefix], kept)}>${name}</a>`}</th>
        <td data-name="Size">${isObject && size(entry.size)}</td>
        <td data-name="Changed">${isObject && when(entry.created)}</td>
        <td><button class="secondary" aria-label=${`Bring back ${name}`} onClick=${() => setChosen({ destination, run: shownRun, ...place })}><${Icon} name="restore" /> Bring back</button></td>
      </tr>
    `;
  };
  return html`
    <main>
      <header class="title">
        <nav class="path" aria-label="Path"><ol>
          ${steps.map(([name, address], index) => html`<li><a href=${address} aria-current=${index === steps.length - 1 ? "page" : undefined}>${name || "(no name)"}</a></li>`)}
        </ol></nav>
      </header>
      <${Latest} key=${closed} />
      <${Waiting} loaded=${loaded}>${(found) => html`
        <div class="card">
          <form class="actions" onSubmit=${search}>
            <div><label>Backup of<select value=${found.run} onChange=${(event) => go(["backup", bucket, prefix], { destination, run: event.target.value })}>
              ${[...found.runs].reverse().map((one) => html`<option value=${one.name}>${fullTime(one.time)}${one.whole ? "" : ", incomplete"}</option>`)}
            </select></label></div>
            ${bucket && html`<div><label>Names that begin with<input name="start" defaultValue=${prefix.split("/").at(-1)} /></label></div>`}
          </form>
          ${found.entries.length ? html`
            <table class="stacked">
              <thead><tr><th scope="col">Name</th><th scope="col">Size</th><th scope="col">Changed</th><th scope="col"><span class="hidden">Bring back</span></th></tr></thead>
              <tbody>${found.entries.map((entry) => row(entry, found.run))}</tbody>
            </table>
          ` : html`<${Empty} icon="folder" title="Nothing was here then" />`}
          ${found.more && html`<p><a href=${to(["backup", bucket, prefix], { destination, run: found.run, after: found.entries.at(-1).key })}>Next page</a></p>`}
        </div>
      `}<//>
      ${chosen && html`<${BringBack} request=${chosen} onClose=${() => { setChosen(null); setClosed(closed + 1); }} />`}
    </main>
  `;
}
