// The cache settings of a bucket: its default Cache-Control header, and whether edges may respond without contacting
// the origin.

import { html } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { bucketPath, callApi, getter } from "../../parts/api.js";
import { Field, Switch } from "../../parts/inputs.js";
import { SettingRow } from "../../parts/rows.js";

export function Caching({ bucket, mayChange }) {
  const path = bucketPath(bucket, "/caching");
  const form = {
    title: "Caching",
    fields: (current) => html`
      <${Field} label="Default Cache-Control for public objects" name="cache_control" value=${current.cache_control} maxlength="256" placeholder="public, max-age=3600" />
      <${Switch} name="edge_responses" checked=${current.edge_responses}>Edges may serve public reads without contacting the cluster. Changes then take up to a second to appear.<//>
    `,
    onSubmit: (draft) => callApi("PUT", path, { cache_control: draft.get("cache_control").trim(), edge_responses: draft.has("edge_responses") }),
    fieldOf: "cache_control",
    notice: "The cache settings are saved.",
  };
  const purge = ({ edge_responses }) => edge_responses && html`
    <${ActionButton} class="secondary" onRun=${() => callApi("PUT", path, {})} notice="Edges are purging their cached responses for this bucket.">Purge the edges<//>
  `;
  return html`
    <${SettingRow} load=${getter(path)} label="Change the caching" form=${mayChange && form} actions=${purge}>${({ cache_control, edge_responses }) => html`
      ${cache_control ? html`Public objects are served with <code>${cache_control}</code>, unless they have their own Cache-Control.` : "No default Cache-Control is set."}
      ${edge_responses ? " Edges serve public reads without contacting the cluster." : " Edges check with the cluster on every read."}
    `}<//>
  `;
}
