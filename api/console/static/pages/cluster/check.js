// Runs a check of objects, replicas and disks, and shows its report.

import { html, useEffect, useState } from "../../vendor/preact.js";
import { postSlow } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Badge } from "../../parts/fields.js";
import { fullTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";

const STATES = { ok: ["good", "no differences"], differences: ["bad", "differences"], incomplete: ["warn", "not all was compared"] };

// The latest check of a session. The frame keeps it, so that it goes on while other pages are open.
export function useCheck() {
  const [check, setCheck] = useState({});
  useEffect(() => {
    if (!check.aborter) return undefined;
    const warn = (event) => event.preventDefault();
    addEventListener("beforeunload", warn);
    return () => {
      removeEventListener("beforeunload", warn);
      check.aborter.abort();
    };
  }, [check.aborter]);
  function start(body) {
    const [began, aborter] = [Date.now(), new AbortController()];
    setCheck({ began, aborter });
    postSlow("/operator/checks", body, aborter.signal).then(
      (done) => setCheck({ began, done }),
      (error) => setCheck(aborter.signal.aborted ? {} : { error }),
    );
  }
  return { ...check, start };
}

export function Check({ check: { began, aborter, done, error, start } }) {
  const [isAsking, setAsking] = useState(false);
  const [reads, setReads] = useState(false);
  const submit = (form) => start({ read: reads ? form.get("scope").trim() : null, repair: form.has("repair") });
  return html`
    <section class="card check">
      <header><h2>Check</h2>
        <button class="secondary" onClick=${() => (aborter ? aborter.abort() : setAsking(true))}>${aborter ? "Stop the check" : "Run a check"}</button></header>
      ${!began && html`<p class="soft">A check compares the objects with what the disks have, while the cluster serves.</p>`}
      ${aborter && html`<p>Running since ${fullTime(began)}. Closing the console stops it.<progress aria-label="Check" /></p>`}
      ${error && html`<p class="problem" role="alert"><${Icon} name="alert" /> ${error.message}</p>`}
      ${done && html`
        <p role="status">The check of ${fullTime(began)}: <${Badge} kind=${STATES[done.state][0]}>${STATES[done.state][1]}<//></p>
        <pre class="code" tabindex="0">${[done.report.trim(), ...done.notes].filter(Boolean).join("\n")}</pre>
      `}
      ${isAsking && html`
        <${FormDialog} title="Run a check" action="Run" onSubmit=${submit} onClose=${() => setAsking(false)}>
          <p>One host looks for every replica on its disk. It needs room for a copy of the metadata. No object is deleted.</p>
          <label><input type="checkbox" name="repair" role="switch" /> Make missing replicas first</label>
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
