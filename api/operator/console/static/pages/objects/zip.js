// Downloads objects and folders as one zip file. The dialog first summarizes the file, and lists the objects that
// cannot be read.

import { html, useState } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { ObjectErrors } from "../../parts/fields.js";
import { Plan } from "../../parts/form.js";
import { formatSize, plural } from "../../parts/format.js";
import { addDownloadFrame } from "./download.js";

// Only the submission of a form makes a browser stream the response to a POST into a file.
function submitTicket(ticket) {
  const frame = addDownloadFrame();
  const form = Object.assign(document.createElement("form"), { method: "post", action: "zip", target: frame.name });
  form.append(Object.assign(document.createElement("input"), { type: "hidden", name: "ticket", value: ticket }));
  frame.append(form);
  form.submit();
}

const describePlan = ({ objects, bytes, renamed, unreadable }) => html`
  <p>The zip file contains <strong>${plural(objects, "object")}</strong> (${formatSize(bytes)}).</p>
  ${renamed > 0 && html`<p class="muted">${plural(renamed, "name is", "names are")} changed, so that the file unpacks safely on every system.</p>`}
  ${unreadable.length > 0 && html`<${ObjectErrors} title=${`${plural(unreadable.length, "object")} cannot be read:`} items=${unreadable} />`}
`;

// `chosen` is a selection inside `folder`.
export function Zip({ bucket, folder, chosen: { keys, prefixes, without }, onClose }) {
  const [plan, setPlan] = useState();
  const relative = (names) => names.map((name) => name.slice(folder.length));
  const { true: folders = [], false: files = [] } = Object.groupBy(relative([...without]), (name) => name.endsWith("/"));
  const selection = { bucket, folder, keys: relative(keys), prefixes: relative(prefixes), without: files, without_prefixes: folders };
  async function load(_, signal) {
    const found = await callApi("POST", "/zip", selection, { signal });
    setPlan(found);
    return found;
  }
  return html`
    <${FormDialog} title="Download as a zip file" action=${plan?.unreadable.length ? "Download the others" : "Download"} disabled=${!plan?.objects}
      onSubmit=${() => submitTicket(plan.ticket)} onClose=${onClose}>
      <${Plan} load=${load}>${describePlan}<//>
    <//>
  `;
}
