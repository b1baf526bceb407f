// The default encryption of a bucket.

import { html } from "../../vendor/preact.js";
import { bucketPath, callApi, getter } from "../../parts/api.js";
import { Field, Switch } from "../../parts/inputs.js";
import { SettingRow } from "../../parts/rows.js";
import { ClusterKeyWarning, describeEncryption } from "../encryption.js";

const keyOf = ({ mode, key }) => (mode === "SSE-KMS" ? key || "default" : "");

const fields = (current) => html`
  <${Switch} name="on" checked>Encrypt new objects<//>
  <${Field} label="Named key" name="key" value=${keyOf(current)} hint="Leave it empty for the default key." />
  <label><input type="checkbox" name="existing" /> Also encrypt the existing objects, in the background
    <small>Their ETags stay readable. Their unencrypted content remains in earlier backups and in freed blocks of the disks.</small>
  </label>
  <${ClusterKeyWarning} />
`;

const summary = (current) => (current.mode ? `New objects are encrypted: ${describeEncryption(current)}.` : "Off. An object is encrypted only if the client requests it.");

export function BucketEncryption({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/encryption");
  async function save(draft, current) {
    const typed = draft.get("key").trim();
    const mode = draft.has("on") ? (typed ? "SSE-KMS" : "SSE-S3") : null;
    const key = typed === keyOf(current) ? current.key : typed;
    await callApi("PUT", path, { ...current, mode, key: mode === "SSE-KMS" ? key : null });
    if (mode && draft.has("existing")) await callApi("PUT", `${path}/existing`);
  }
  const form = { title: "Encryption", fields, onSubmit: save, fieldOf: "key", notice: "The encryption settings are saved." };
  return html`<${SettingRow} load=${getter(path)} label=${({ mode }) => (mode ? "Change the encryption" : "Turn on encryption")} form=${mayChange && form}>${summary}<//>`;
}
