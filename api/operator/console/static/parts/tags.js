// The tags of an object or of a bucket, and the form that changes them.

import { html, useState } from "../vendor/preact.js";
import { callApi, defaultIfNotFound, s3Path } from "./api.js";
import { FormDialog } from "./dialog.js";
import { Badge, WhenLoaded, useLoaded } from "./fields.js";

// Shows and edits the tags of an object, or the tags of the bucket if `objectKey` is omitted.
export function Tags({ bucket, objectKey = "" }) {
  const path = s3Path(bucket, objectKey, "tagging");
  const [isEditing, setEditing] = useState(false);
  const found = useLoaded(async (signal) => (await callApi("GET", path, undefined, { signal }).catch(defaultIfNotFound(null)))?.TagSet?.Tag ?? [], [path]);
  const asLine = ({ Key, Value }) => (Value ? `${Key}=${Value}` : Key);
  async function save(form) {
    const Tag = form.get("tags").split("\n").map((line) => line.trim()).filter(Boolean).map((line) => {
      const [Key, ...value] = line.split("=");
      return found.data.find((tag) => asLine(tag) === line) ?? { Key: Key.trim(), Value: value.join("=").trim() }; // reuses an unchanged tag, because its key may contain "="
    });
    await (Tag.length || objectKey ? callApi("PUT", path, { TagSet: { Tag } }) : callApi("DELETE", path));
    found.reload();
  }
  return html`
    <${WhenLoaded} loaded=${found}>${(tags) => html`
      <div class="inline">
        ${tags.length ? html`<span class="badges">${tags.map(({ Key, Value }) => html`<${Badge}>${Key}${Value && `: ${Value}`}<//>`)}</span>` : html`<span>None.</span>`}
        <button class="secondary" onClick=${() => setEditing(true)}>Edit the tags</button>
      </div>
      ${isEditing && html`
        <${FormDialog} title="Tags" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
          <label>One tag per line, up to ${objectKey ? "ten" : "fifty"}
            <textarea name="tags" rows="6" placeholder="project=website" spellcheck="false" autofocus defaultValue=${tags.map(asLine).join("\n")} />
          </label>
        <//>
      `}
    `}<//>
  `;
}
