// Which objects a bucket compresses, and what that saves.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, Waiting, useLoaded } from "../../parts/fields.js";
import { size } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";

const SAVING_MS = 3000;

function inWords({ compress, encrypted, existing }) {
  const objects = existing ? "New and existing objects" : "New objects";
  return compress ? `${objects} are compressed, ${encrypted ? "also if" : "unless"} they are encrypted.` : `${objects} are stored without compression.`;
}

function Change({ bucket, present, onChange, onClose }) {
  const [compress, setCompress] = useState(Boolean(present.compress));
  async function save(form) {
    await call("PUT", bucketPath(bucket, "/compression"), { compress, encrypted: form.has("encrypted"), existing: form.has("existing") });
    notify("Compression is saved.");
    onChange();
  }
  return html`
    <${FormDialog} title="Compression" action="Save" onSubmit=${save} onClose=${onClose}>
      <label><input type="checkbox" role="switch" name="compress" checked=${compress} onChange=${(event) => setCompress(event.target.checked)} /> Compress new objects. Clients see no difference.</label>
      <label><input type="checkbox" role="switch" name="encrypted" defaultChecked=${present.encrypted} disabled=${!compress} /> Compress encrypted objects too. Their lengths then reveal something about their content.</label>
      <label key=${compress}><input type="checkbox" role="switch" name="existing" defaultChecked=${present.existing && compress === present.compress} /> ${compress ? "Compress" : "Decompress"} the existing objects in the background.</label>
    <//>
  `;
}

export function Compression({ bucket }) {
  const found = useLoaded((signal) => call("GET", bucketPath(bucket), undefined, { signal }), [bucket], SAVING_MS);
  const [isEditing, setEditing] = useState(false);
  return html`
    <${Section} title="Compression">
      <${Waiting} loaded=${found}>${({ compression = {}, bytes, compressed_bytes: stored }) => html`
        <div class="inline">
          <span>${inWords(compression)} ${stored !== undefined && `${size(bytes)} are stored in ${size(stored)}, which saves ${Math.floor((100 * (bytes - stored)) / bytes)} %.`}</span>
          <button class="secondary" onClick=${() => setEditing(true)}>Change the compression</button>
        </div>
        ${isEditing && html`<${Change} bucket=${bucket} present=${compression} onChange=${found.reload} onClose=${() => setEditing(false)} />`}
      `}<//>
    <//>
  `;
}
