// The compression settings of a bucket, and the space that compression saves.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { formatSize } from "../../parts/format.js";
import { notify } from "../../parts/notices.js";

const REFRESH_MS = 3000;

function describeCompression({ compress, encrypted, existing }) {
  const objects = existing ? "New and existing objects" : "New objects";
  return compress ? `${objects} are compressed, ${encrypted ? "even if" : "unless"} they are encrypted.` : `${objects} are stored without compression.`;
}

function CompressionDialog({ bucket, current, onChange, onClose }) {
  const [compress, setCompress] = useState(Boolean(current.compress));
  async function save(form) {
    await callApi("PUT", bucketPath(bucket, "/compression"), { compress, encrypted: form.has("encrypted"), existing: form.has("existing") });
    notify("The compression settings are saved.");
    onChange();
  }
  return html`
    <${FormDialog} title="Compression" action="Save" onSubmit=${save} onClose=${onClose}>
      <label><input type="checkbox" role="switch" name="compress" checked=${compress} onChange=${(event) => setCompress(event.target.checked)} /> Compress new objects. Clients see no difference.</label>
      <label><input type="checkbox" role="switch" name="encrypted" defaultChecked=${current.encrypted} disabled=${!compress} /> Compress encrypted objects too. Their compressed sizes then reveal something about their content.</label>
      <label key=${compress}><input type="checkbox" role="switch" name="existing" defaultChecked=${current.existing && compress === current.compress} /> ${compress ? "Compress" : "Decompress"} the existing objects in the background.</label>
    <//>
  `;
}

export function Compression({ bucket }) {
  const found = useLoaded((signal) => callApi("GET", bucketPath(bucket), undefined, { signal }), [bucket], REFRESH_MS);
  const [isEditing, setEditing] = useState(false);
  return html`
    <${Section} title="Compression">
      <${WhenLoaded} loaded=${found}>${({ compression = {}, bytes, compressed_bytes: stored }) => html`
        <div class="inline">
          <span>${describeCompression(compression)} ${stored !== undefined && `${formatSize(bytes)} are stored in ${formatSize(stored)}, which saves ${Math.floor((100 * (bytes - stored)) / bytes)} %.`}</span>
          <button class="secondary" onClick=${() => setEditing(true)}>Change the compression</button>
        </div>
        ${isEditing && html`<${CompressionDialog} bucket=${bucket} current=${compression} onChange=${found.reload} onClose=${() => setEditing(false)} />`}
      `}<//>
    <//>
  `;
}
