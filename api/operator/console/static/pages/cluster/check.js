// Runs a check of objects, replicas and disks, and shows its report.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { callApi, postLongRunning } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Badge } from "../../parts/fields.js";
import { fullTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

const STATES = { ok: ["good", "no differences"], differences: ["bad", "differences"], incomplete: ["warn", "incomplete"] };

const PATH = "/operator/checks";
const POLL_MS = 5000;

// Tracks this host's latest check. A check keeps running on the server if the console is closed.
export function useCheck() {
  const [check, setCheck] = useState({ isRead: true });
  useEffect(() => {
    const aborter = new AbortController();
    const show = (next) => aborter.signal.aborted || setCheck(next);
    const read = () => callApi("GET", PATH).then(
      (found) => show({ isRead: true, began: found.began_ms, running: found.running, done: found.outcome, error: found.error }),
      (error) => show({ ...check, isRead: true, error: error.message }),
    );
    let timer;
    if (check.body) {
      postLongRunning(PATH, check.body, aborter.signal).then(
        (done) => show({ isRead: true, began: check.began, done }),
        (error) => show({ isRead: true, began: check.began, running: error.status === 0, error: error.message }),
      );
    } else if (check.running || !check.isRead) {
      timer = setTimeout(read, check.isRead ? POLL_MS : 0);
    }
    return () => {
      clearTimeout(timer);
      aborter.abort();
    };
  }, [check]);
  const start = (body) => setCheck({ body, began: Date.now(), running: true });
  const stop = () => callApi("DELETE", PATH).then(
    () => setCheck({ isRead: true }),
    (error) => setCheck({ isRead: true, began: check.began, running: true, error: error.message }),
  );
  const refresh = () => check.running || setCheck({});
  return { ...check, start, stop, refresh };
}

export function Check({ check: { began, running, done, error, start, stop, refresh } }) {
  useEffect(() => { refresh(); }, []);
  const [isDialogOpen, setDialogOpen] = useState(false);
  const [reads, setReads] = useState(false);
  const submit = (form) => start({ read: reads ? form.get("scope").trim() : null, repair: form.has("repair") });
  return html`
    <section class="card check">
      <header><h2>Check</h2>
        <button class="secondary" onClick=${() => (running ? stop() : setDialogOpen(true))}>${running ? "Stop the check" : "Run a check"}</button></header>
      ${!began && html`<p class="muted">A check verifies that the disks hold the data of all objects. The cluster stays available meanwhile.</p>`}
      ${running && html`<p>Running since ${fullTime(began)}. The check continues if you close the console.<progress aria-label="Check" /></p>`}
      ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${error}</p>`}
      ${done && html`
        <p role="status">The check of ${fullTime(began)}: <${Badge} kind=${STATES[done.state][0]}>${STATES[done.state][1]}<//></p>
        <pre class="code" tabindex="0">${[done.report.trim(), ...done.notes].filter(Boolean).join("\n")}</pre>
      `}
      ${isDialogOpen && html`
        <${FormDialog} title="Run a check" action="Run" onSubmit=${submit} onClose=${() => setDialogOpen(false)}>
          <p>One host verifies that every replica is on its disk. That host needs free space for a copy of the metadata. No object is deleted.</p>
          <label><input type="checkbox" name="repair" role="switch" /> Repair missing replicas first</label>
          <label><input type="checkbox" role="switch" checked=${reads} onChange=${() => setReads(!reads)} /> Also read and verify the stored bytes</label>
          ${reads && html`
            <label>Bucket or folder<input name="scope" placeholder="photos/2026/" pattern="[^.\\/].*" autocapitalize="off" spellcheck="false" />
              <small>Leave it empty to read all objects, which can take days.</small></label>
          `}
        <//>
      `}
    </section>
  `;
}
