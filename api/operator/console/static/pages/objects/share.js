// The dialog that shares an object or a folder, either with revocable links or by making it public.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, createSharedLink, findReachableOrigin, queryString } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { CopyField, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { fullTime } from "../../parts/format.js";
import { notify, notifyError } from "../../parts/notices.js";

const DAY_S = 86400;
const PRESIGNED_LIFETIMES = [["1 hour", 3600], ["1 day", DAY_S], ["7 days", 7 * DAY_S]];
const LIFETIMES = [...PRESIGNED_LIFETIMES, ["30 days", 30 * DAY_S], ["1 year", 365 * DAY_S], ["No expiry", 0]];

const Lifetimes = ({ choices, chosen, onChoose }) => html`
  <fieldset>
    <legend>Link expires after</legend>
    <div class="choices">
      ${choices.map(([text, seconds]) => html`
        <label><input type="radio" name="lifetime" checked=${seconds === chosen} onChange=${() => onChoose(seconds)} /> ${text}</label>
      `)}
    </div>
  </fieldset>
`;

// A presigned link, which the server does not store. It also works with temporary credentials, and if only the console
// is reachable.
function PresignedLink({ bucket, name }) {
  const [lifetime, setLifetime] = useState(DAY_S);
  const presigned = useLoaded(() => createSharedLink(bucket, name, { expires_s: lifetime }), [lifetime]);
  return html`
    <${Lifetimes} choices=${PRESIGNED_LIFETIMES} chosen=${lifetime} onChoose=${setLifetime} />
    <${WhenLoaded} loaded=${presigned}>${(url) => html`<${CopyField} label="Link" text=${url} />`}<//>
    <p class="muted">Anyone with the link can read this object until the link expires. The link also stops working when your access key or your session is no longer valid.</p>
  `;
}

// Lists, creates and revokes the links to an object or folder. For a folder, the list includes links to its content.
function Links({ bucket, name, isFolder, origin }) {
  const [lifetime, setLifetime] = useState(7 * DAY_S);
  const [shownId, setShownId] = useState();
  const path = bucketPath(bucket, "/links");
  const listed = useLoaded((signal) => callApi("GET", path, undefined, { signal }), [bucket]);
  const links = (listed.data?.links ?? []).filter(({ key }) => (isFolder ? key.startsWith(name) : key === name)).reverse();
  const shown = links.find(({ id }) => id === shownId);
  const create = () => callApi("POST", path, { key: name, expires_s: lifetime }).then(({ id }) => setShownId(id), notifyError).then(listed.reload);
  const revoke = ({ id }) => callApi("DELETE", `${path}/${id}`).then(() => notify("The link was revoked."), notifyError).then(listed.reload);
  return html`
    <section>
      <${Lifetimes} choices=${LIFETIMES} chosen=${lifetime} onChoose=${setLifetime} />
      <p class="muted">Anyone with the link can ${isFolder ? "list and read this folder" : "read this object"}. The link stops working if your access key is no longer valid.</p>
      <button onClick=${create}>Create a link</button>
    </section>
    ${shown && html`<section><${CopyField} label="Link" text=${origin + shown.path} /></section>`}
    <${WhenLoaded} loaded=${listed}>${() => links.length > 0 && html`
      <section>
        <h3>Links</h3>
        <ul class="versions">
          ${links.map((one) => html`
            <li key=${one.id}>
              <span>${bucket}/${one.key}<small>${one.expires ? `Until ${fullTime(one.expires)}` : "No expiry"}, by ${one.owner}</small></span>
              ${one.path && one !== shown && html`<button class="secondary" onClick=${() => setShownId(one.id)}>Show</button>`}
              <button class="secondary" onClick=${() => revoke(one)}>Revoke</button>
            </li>
          `)}
        </ul>
      </section>
    `}<//>
  `;
}

// The switches that make a folder public. Renders nothing if the user may not read the bucket's policy.
function PublicFolder({ bucket, folder, origin, onChange }) {
  const report = useLoaded((signal) => callApi("GET", bucketPath(bucket, "/access"), undefined, { signal }), [bucket]);
  if (!report.data) return null;
  const { access, public_folders: folders = [], still_public: exposures = [] } = report.data;
  const other = exposures.find(({ by }) => !by.startsWith("the public "));
  const own = folders.find((one) => one.folder === folder);
  const publicParent = access === "public-read" ? { folder: "" } : folders.find((one) => one !== own && folder.startsWith(one.folder));
  const path = bucketPath(bucket, `/public${queryString({ folder }) || "?folder="}`);
  async function change(event, method, body) {
    const input = event.target;
    await callApi(method, path, body).catch((error) => {
      if (error.code !== "StillPublic") input.checked = !input.checked;
      notifyError(error);
    });
    report.reload();
    onChange();
  }
  return html`
    <section>
      <label><input type="checkbox" role="switch" checked=${Boolean(own)} onChange=${(event) => change(event, own ? "DELETE" : "PUT")} /> Public: anyone can read the objects</label>
      ${own && html`
        <label><input type="checkbox" role="switch" checked=${own.listing} onChange=${(event) => change(event, "PUT", { listing: !own.listing })} /> Anyone can also list the objects</label>
        <${CopyField} label="Base URL of the objects" text=${`${origin}/${bucket}/${folder.split("/").map(encodeURIComponent).join("/")}`} />
      `}
      ${publicParent && html`<p class="muted">The objects are already public, because ${bucket}/${publicParent.folder} is public.</p>`}
      ${!own && !publicParent && other && html`<p class="muted">The objects may be public anyway, because of ${other.by}.</p>`}
    </section>
  `;
}

// `name` is an object key or a folder, and is empty for the entire bucket. `onChange` is called after public access has
// changed.
export function Share({ session, bucket, name, onChange, onClose }) {
  const isFolder = name === "" || name.endsWith("/");
  const isTemporary = Boolean(session.role || session.dn || session.issuer);
  const address = useLoaded(async () => {
    const endpoint = await callApi("GET", "/endpoint");
    const reached = endpoint.is_public ? endpoint.url : await findReachableOrigin(endpoint);
    return { origin: reached || endpoint.url, isReached: Boolean(reached) };
  }, []);
  return html`
    <${Dialog} title=${isFolder ? `Share ${bucket}/${name}` : "Share a link"} onClose=${onClose}>
      <div class="sharing">
        <${WhenLoaded} loaded=${address}>${({ origin, isReached }) => {
          if (!isFolder && (isTemporary || !isReached || name.startsWith("/"))) return html`<${PresignedLink} bucket=${bucket} name=${name} />`;
          return html`
            ${!isReached && html`<p class="muted">This browser cannot reach the object port at ${origin}. In each link, replace that address with one that the recipients can reach, or set <code>s3.public_url</code>.</p>`}
            ${isFolder && html`<${PublicFolder} bucket=${bucket} folder=${name} origin=${origin} onChange=${onChange} />`}
            ${isTemporary
              ? html`<p class="muted">A link to a folder needs an access key. Sign in with one to create it.</p>`
              : html`<${Links} bucket=${bucket} name=${name} isFolder=${isFolder} origin=${origin} />`}
          `;
        }}<//>
      </div>
    <//>
  `;
}
