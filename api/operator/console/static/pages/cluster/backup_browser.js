// Browses a run of a full backup, and restores objects from it.

import { html, useEffect, useMemo } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { callApi, getter, postLongRunning } from "../../parts/api.js";
import { Dialog, FormDialog, openDialog } from "../../parts/dialog.js";
import { Empty, ObjectErrors, Problem, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { baseName, formatCount, formatSize, fullTime, plural, shortTime, toSentence } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { Field, Switch } from "../../parts/inputs.js";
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
  const aborter = useMemo(() => new AbortController(), []);
  useEffect(() => () => aborter.abort(), []); // ends only the wait for the result
  const restore = (form) => postLongRunning(PATH, { ...request, into: form.get("into").trim(), overwrite: form.has("overwrite") }, aborter.signal);
  return html`
    <${FormDialog} title="Restore from the backup" action="Restore" fieldOf=${{ InvalidBucketName: "into" }} onSubmit=${restore}
      onDone=${(done) => openDialog(RestoreResult, { done })} onClose=${onClose}>
      <p><strong class="break">${request.bucket}/${request.prefix}</strong> will be restored with its versions and timestamps. The restore continues if you close this dialog or the console.</p>
      <${Field} label="Destination bucket" name="into" value=${request.bucket} required hint="The bucket is created if it does not exist." />
      <${Switch} name="overwrite">Overwrite existing objects that differ from the backup<//>
    <//>
  `;
}

// Shows this host's latest restore. A restore keeps running on the server if the console is closed.
function LatestRestore() {
  const loaded = useCurrent(getter(PATH), [], POLL_MS);
  const { request, began_ms: began, running, outcome, error } = loaded.data ?? {};
  return request && html`
    <section class="card">
      <header><h2>Latest restore</h2>
        ${running && html`<${ActionButton} class="secondary" onRun=${() => callApi("DELETE", PATH)}>Stop the restore<//>`}
        ${outcome && html`<button class="secondary" onClick=${() => openDialog(RestoreResult, { done: outcome })}>Show the result</button>`}</header>
      <${WhenLoaded} loaded=${loaded}>${() => html`
        <p class="break">${request.bucket}/${request.prefix} into ${request.into || request.bucket}, started ${fullTime(began)}${running && html`<progress aria-label="Restore" />`}</p>
        ${outcome?.failed > 0 && html`<${Problem} text="Some objects were not restored." />`}
        ${error && html`<${Problem} text=${error} />`}
      `}<//>
    </section>
  `;
}

export function BackupBrowser({ route: { name: bucket, rest: prefix, query: { destination = "", run, after = "" } } }) {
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
        <td><button class="secondary" aria-label=${`Restore ${name}`} onClick=${() => openDialog(RestoreDialog, { request: { destination, run: shownRun, ...target } })}><${Icon} name="restore" /> Restore</button></td>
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
      <${LatestRestore} />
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
    </main>
  `;
}
