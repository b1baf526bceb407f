// Browses a run of a full backup, and restores objects from it.

import { html, useEffect, useMemo, useState } from "../../vendor/preact.js";
import { callApi, postLongRunning } from "../../parts/api.js";
import { Dialog, FormDialog } from "../../parts/dialog.js";
import { Empty, ObjectErrors, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { baseName, formatCount, formatSize, fullTime, plural, shortTime, toSentence } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { navigate, routeUrl } from "../../parts/route.js";

const PATH = "/operator/backups/get";
const POLL_MS = 5000;

const RestoreResult = ({ done, onClose }) => html`
  <${Dialog} title=${done.failed ? "Some objects were not restored" : "Done"} onClose=${onClose}>
    <p role="status">${plural(done.restored, "object was", "objects were")} restored (${formatSize(done.size)}).
      ${done.present > 0 && ` ${plural(done.present, "object")} already existed.`}
      ${done.left_out > 0 && ` ${plural(done.left_out, "previous version was", "previous versions were")} skipped.`}</p>
    ${done.notes.map((remark) => html`<p>${toSentence(remark)}</p>`)}
    ${done.newer > 0 && html`<${ObjectErrors} title=${`${formatCount(done.newer)} not overwritten:`} items=${done.newer_keys.map((key) => ({ key, message: "the bucket has a different object with this key" }))} />`}
    ${done.failed > 0 && html`<${ObjectErrors} title=${`${formatCount(done.failed)} failed:`} items=${done.failures} />`}
  <//>
`;

function RestoreDialog({ request, onClose }) {
  const [done, setDone] = useState(null);
  const aborter = useMemo(() => new AbortController(), []);
  useEffect(() => () => aborter.abort(), []);
  async function submit(form) {
    setDone(await postLongRunning(PATH, { ...request, into: form.get("into").trim(), overwrite: form.has("overwrite") }, aborter.signal));
  }
  if (done) return html`<${RestoreResult} done=${done} onClose=${onClose} />`;
  return html`
    <${FormDialog} stays title="Restore from the backup" action="Restore" onSubmit=${submit} onClose=${onClose}>
      <p><strong class="break">${request.bucket}/${request.prefix}</strong> will be restored with its versions and timestamps. The restore continues if you close this dialog or the console.</p>
      <label>Destination bucket<input name="into" defaultValue=${request.bucket} required autocapitalize="off" spellcheck="false" />
        <small>The bucket is created if it does not exist.</small></label>
      <label><input type="checkbox" name="overwrite" role="switch" /> Overwrite existing objects that differ from the backup</label>
    <//>
  `;
}

// Shows this host's latest restore. A restore keeps running on the server if the console is closed.
function LatestRestore() {
  const [latest, setLatest] = useState(null);
  const [isShown, setShown] = useState(false);
  const fail = (error) => setLatest((before) => ({ ...before, error: error.message }));
  const read = () => callApi("GET", PATH).then(setLatest, fail);
  useEffect(() => {
    if (latest && !latest.running) return undefined;
    const timer = setTimeout(read, latest ? POLL_MS : 0);
    return () => clearTimeout(timer);
  }, [latest]);
  const { request, began_ms: began, running, outcome, error } = latest ?? {};
  return request && html`
    <section class="card">
      <header><h2>Latest restore</h2>
        ${running && html`<button class="secondary" onClick=${() => callApi("DELETE", PATH).then(read, fail)}>Stop the restore</button>`}
        ${outcome && html`<button class="secondary" onClick=${() => setShown(true)}>Show the result</button>`}</header>
      <p class="break">${request.bucket}/${request.prefix} into ${request.into || request.bucket}, started ${fullTime(began)}${running && html`<progress aria-label="Restore" />`}</p>
      ${outcome?.failed > 0 && html`<p class="problem"><${Icon} name="alert" /> Some objects were not restored.</p>`}
      ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${toSentence(error)}</p>`}
      ${isShown && outcome && html`<${RestoreResult} done=${outcome} onClose=${() => setShown(false)} />`}
    </section>
  `;
}

export function BackupBrowser({ route: { name: bucket, rest: prefix, query: { destination = "", run, after = "" } } }) {
  const [chosen, setChosen] = useState(null);
  const [closed, setClosed] = useState(0);
  const request = { destination, run, bucket, prefix, after };
  const loaded = useLoaded((signal) => postLongRunning("/operator/backups/ls", request, signal), [JSON.stringify(request)]);
  const routeQuery = run ? { destination, run } : { destination };
  const names = prefix.split("/").slice(0, -1);
  const folderAt = (depth) => names.slice(0, depth).map((name) => `${name}/`).join("");
  const steps = [[destination, routeUrl(["backup"], routeQuery)], ...(bucket ? [bucket, ...names] : []).map((name, depth) => [name, routeUrl(["backup", bucket, folderAt(depth)], routeQuery)])];
  const search = (event) => {
    event.preventDefault();
    navigate(["backup", bucket, folderAt(names.length) + new FormData(event.target).get("start")], routeQuery);
  };
  const row = (entry, shownRun) => {
    const [name, target] = bucket ? [baseName(entry.key) || entry.key, { bucket, prefix: entry.key }] : [entry.key, { bucket: entry.key, prefix: "" }];
    const isObject = entry.size !== undefined;
    return html`
      <tr key=${entry.key}>
        <th scope="row" class="break">${isObject ? name : html`<a href=${routeUrl(["backup", target.bucket, target.prefix], routeQuery)}>${name}</a>`}</th>
        <td data-name="Size">${isObject && formatSize(entry.size)}</td>
        <td data-name="Changed">${isObject && shortTime(entry.created)}</td>
        <td><button class="secondary" aria-label=${`Restore ${name}`} onClick=${() => setChosen({ destination, run: shownRun, ...target })}><${Icon} name="restore" /> Restore</button></td>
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
      <${LatestRestore} key=${closed} />
      <${WhenLoaded} loaded=${loaded}>${(found) => html`
        <div class="card">
          <form class="actions" onSubmit=${search}>
            <div><label>Backup of<select value=${found.run} onChange=${(event) => navigate(["backup", bucket, prefix], { destination, run: event.target.value })}>
              ${[...found.runs].reverse().map((one) => html`<option value=${one.name}>${fullTime(one.time)}${one.whole ? "" : ", incomplete"}</option>`)}
            </select></label></div>
            ${bucket && html`<div><label>Names that begin with<input name="start" defaultValue=${prefix.split("/").at(-1)} /></label></div>`}
          </form>
          ${found.entries.length ? html`
            <table class="stacked">
              <thead><tr><th scope="col">Name</th><th scope="col">Size</th><th scope="col">Changed</th><th scope="col"><span class="hidden">Restore</span></th></tr></thead>
              <tbody>${found.entries.map((entry) => row(entry, found.run))}</tbody>
            </table>
          ` : html`<${Empty} icon="folder" title="No objects at that time" />`}
          ${found.more && html`<p><a href=${routeUrl(["backup", bucket, prefix], { destination, run: found.run, after: found.entries.at(-1).key })}>Next page</a></p>`}
        </div>
      `}<//>
      ${chosen && html`<${RestoreDialog} request=${chosen} onClose=${() => { setChosen(null); setClosed(closed + 1); }} />`}
    </main>
  `;
}
