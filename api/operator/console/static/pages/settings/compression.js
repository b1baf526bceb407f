// The compression settings of a bucket, and the space that compression saves.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, getter } from "../../parts/api.js";
import { formatSize } from "../../parts/format.js";
import { Switch } from "../../parts/inputs.js";
import { SettingRow } from "../../parts/rows.js";

const REFRESH_MS = 3000;

function describeCompression({ compress, encrypted, existing }) {
  const objects = existing ? "New and existing objects" : "New objects";
  return compress ? `${objects} are compressed, ${encrypted ? "even if" : "unless"} they are encrypted.` : `${objects} are stored without compression.`;
}

function CompressionFields({ current }) {
  const [compress, setCompress] = useState(Boolean(current.compress));
  return html`
    <${Switch} name="compress" checked=${current.compress} onChange=${(event) => setCompress(event.target.checked)}>Compress new objects. Clients see no difference.<//>
    <${Switch} name="encrypted" checked=${current.encrypted} disabled=${!compress}>Compress encrypted objects too. Their compressed sizes then reveal something about their content.<//>
    <${Switch} key=${compress} name="existing" checked=${current.existing && compress === current.compress}>${compress ? "Compress" : "Decompress"} the existing objects in the background.<//>
  `;
}

export function Compression({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/compression");
  const form = {
    title: "Compression",
    load: getter(path),
    fields: (current) => html`<${CompressionFields} current=${current} />`,
    onSubmit: (draft) => callApi("PUT", path, { compress: draft.has("compress"), encrypted: draft.has("encrypted"), existing: draft.has("existing") }),
    notice: "The compression settings are saved.",
  };
  return html`
    <${SettingRow} load=${getter(bucketPath(bucket))} every_ms=${REFRESH_MS} label="Change the compression" form=${mayChange && form}>
      ${({ compression = {}, bytes, compressed_bytes: stored }) => html`
        ${describeCompression(compression)} ${stored !== undefined && `${formatSize(bytes)} are stored in ${formatSize(stored)}, which saves ${Math.floor((100 * (bytes - stored)) / bytes)} %.`}
      `}
    <//>
  `;
}
