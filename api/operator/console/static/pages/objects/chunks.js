// The chunks of an object, with the disk, file and state of each replica. Each page makes the disks verify its replicas.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, queryString } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { Badge, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { formatCount, formatSize } from "../../parts/format.js";

const BADGES = { intact: "good", corrupt: "bad", missing: "bad", unverified: "warn" };

const Replica = ({ replica: { state, fragment, disk, host, file, file_offset: offset, packed, reason } }) => html`
  <li>
    <span>${fragment && `${fragment}: `}${disk ? `${disk} on ${host}` : "No disk"}
      <small>${reason ?? file}${packed && `, at byte ${offset}`}</small></span>
    <div><${Badge} kind=${BADGES[state]}>${state}<//></div>
  </li>
`;

const Chunk = ({ chunk: { id, offset, size, compressed, coded, replicas } }) => html`
  <section>
    <h3><code title=${id}>${id.slice(0, 12)}</code></h3>
    <small>${[formatSize(size), compressed && "compressed", coded && `erasure-coded ${coded}`, `from byte ${formatCount(offset)} of the object`].filter(Boolean).join(", ")}</small>
    <ul class="versions">${replicas.map((replica) => html`<${Replica} replica=${replica} />`)}</ul>
  </section>
`;

export function Chunks({ bucket, objectKey, version, onClose }) {
  const [cursors, setCursors] = useState([""]); // of the current page and the pages before it
  const [round, setRound] = useState(0);
  const path = bucketPath(bucket, `/chunks${queryString({ key: objectKey, version, cursor: cursors.at(-1) })}`);
  // The round is part of the first key, so that no earlier state is shown while the disks verify again.
  const page = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [`${round} ${path}`]);
  return html`
    <${Dialog} side routed=${false} title="Chunks" onClose=${onClose}>
      <div class="actions">
        <button class="secondary" onClick=${() => setRound(round + 1)}>Verify again</button>
        ${(cursors.length > 1 || page.data?.cursor) && html`
          <button class="secondary" disabled=${cursors.length === 1} onClick=${() => setCursors(cursors.slice(0, -1))}>Previous chunks</button>
          <button class="secondary" disabled=${!page.data?.cursor} onClick=${() => setCursors([...cursors, page.data.cursor])}>Next chunks</button>
        `}
      </div>
      <${WhenLoaded} loaded=${page}>${({ size, chunks }) => (chunks.length
        ? chunks.map((chunk) => html`<${Chunk} key=${chunk.offset} chunk=${chunk} />`)
        : html`<p class="empty">This object has no chunks, because it is ${size ? "stored inline in the metadata" : "empty"}.</p>`)}<//>
    <//>
  `;
}
