// The tags of an object or of a bucket, and the form that changes them.

import { html } from "../vendor/preact.js";
import { s3Path, storedDocument } from "./api.js";
import { Badge } from "./fields.js";
import { Field } from "./inputs.js";
import { SettingRow } from "./rows.js";

const tagsOf = ({ value }) => value?.TagSet?.Tag ?? [];
const asLine = ({ Key, Value }) => (Value ? `${Key}=${Value}` : Key);

// Parses a line of the form. An unchanged tag is taken from `known`, because its key may contain "=".
function parseLine(line, known) {
  const [Key, ...value] = line.split("=");
  return known.find((tag) => asLine(tag).trim() === line) ?? { Key: Key.trim(), Value: value.join("=").trim() };
}

const summary = (found) => (tagsOf(found).length
  ? html`<span class="badges">${tagsOf(found).map(({ Key, Value }) => html`<${Badge}>${Key}${Value && `: ${Value}`}<//>`)}</span>`
  : "None.");

// Shows and edits the tags of an object, or the tags of the bucket if `objectKey` is omitted.
export function Tags({ bucket, objectKey = "", mayChange = true }) {
  const path = s3Path(bucket, objectKey, "tagging");
  const { load, save } = storedDocument(path);
  const form = {
    title: "Tags",
    fields: (found) => html`
      <${Field} label=${`One tag per line, up to ${objectKey ? "ten" : "fifty"}`} name="tags" rows="6" placeholder="project=website" value=${tagsOf(found).map(asLine).join("\n")} />
    `,
    onSubmit(draft, found) {
      const Tag = draft.get("tags").split("\n").map((line) => line.trim()).filter(Boolean).map((line) => parseLine(line, tagsOf(found)));
      return save(Tag.length || objectKey ? { TagSet: { Tag } } : null, found);
    },
    fieldOf: "tags",
  };
  return html`<${SettingRow} key=${path} load=${load} label="Edit the tags" form=${mayChange && form}>${summary}<//>`;
}
