// The dialog that shares an object or a folder: by links, which can be withdrawn, or with everybody.

import { html, useState } from "../../vendor/preact.js";
import { bucketPath, call, link, query, reachedOrigin } from "../../parts/api.js";
import { Dialog } from "../../parts/dialog.js";
import { Copied, Waiting, useLoaded } from "../../parts/fields.js";
import { fullTime } from "../../parts/format.js";
import { failed, notify } from "../../parts/notices.js";

const DAY_S = 86400;
const SHORT = [["1 hour", 3600], ["1 day", DAY_S], ["7 days", 7 * DAY_S]];
const LIFETIMES = [...SHORT, ["30 days", 30 * DAY_S], ["1 year", 365 * DAY_S], ["No end", 0]];

const Lifetimes = ({ choices, chosen, onChoose }) => html`
  <fieldset>
    <legend>The link works for</legend>
    <div class="choices">
      ${choices.map(([text, seconds]) => html`
        <label><input type="radio" name="lifetime" checked=${seconds === chosen} onChange=${() => onChoose(seconds)} /> ${text}</label>
      `)}
    </div>
  </fieldset>
`;

// A signed link is not stored. It works for temporary credentials, and where only the console is in reach.
function SignedLink({ bucket, name }) {
  const [lifetime, setLifetime] = useState(DAY_S);
  const made = useLoaded(() => link(bucket, name, { expires_s: lifetime }), [lifetime]);
  return html`
    <${Lifetimes} choices=${SHORT} chosen=${lifetime} onChoose=${setLifetime} />
    <${Waiting} loaded=${made}>${(url) => html`<${Copied} label="Link" text=${url} />`}<//>
    <p class="soft">Everybody who has the link can read this object until then. It ends earlier if your access key or your session does.</p>
  `;
}

// The links to a name. For a folder, also those to what is in it.
function Links({ bucket, name, isFolder, origin }) {
  const [lifetime, setLifetime] = useState(7 * DAY_S);
  const [shownId, setShownId] = useState();
  const path = bucketPath(bucket, "/links");
  const listed = useLoaded((signal) => call("GET", path, undefined, { signal }), [bucket]);
  const links = (listed.data?.links ?? []).filter(({ key }) => (isFolder ? key.startsWith(name) : key === name)).reverse();
  const shown = links.find(({ id }) => id === shownId);
  const create = () => call("POST", path, { key: name, expires_s: lifetime }).then(({ id }) => setShownId(id), failed).then(listed.reload);
  const withdraw = ({ id }) => call("DELETE", `${path}/${id}`).then(() => notify("The link has ended."), failed).then(listed.reload);
  return html`
    <section>
      <${Lifetimes} choices=${LIFETIMES} chosen=${lifetime} onChoose=${setLifetime} />
      <p class="soft">Everybody who has the link can ${isFolder ? "list and read this folder" : "read this object"}. It ends if your access key does.</p>
      <button onClick=${create}>Create a link</button>
    </section>
    ${shown && html`<section><${Copied} label="Link" text=${origin + shown.path} /></section>`}
    <${Waiting} loaded=${listed}>${() => links.length > 0 && html`
      <section>
        <h3>Links</h3>
        <ul class="versions">
          ${links.map((one) => html`
            <li key=${one.id}>
              <span>${bucket}/${one.key}<small>${one.expires ? `Until ${fullTime(one.expires)}` : "No end"}, by ${one.owner}</small></span>
              ${one.path && one !== shown && html`<button class="secondary" onClick=${() => setShownId(one.id)}>Show</button>`}
              <button class="secondary" onClick=${() => withdraw(one)}>Withdraw</button>
            </li>
          `)}
        </ul>
      </section>
    `}<//>
  `;
}

// Shows nothing to a key that may not read the bucket's policy.
function Public({ bucket, folder, origin, onChange }) {
  const report = useLoaded((signal) => call("GET", bucketPath(bucket, "/access"), undefined, { signal }), [bucket]);
  if (!report.data) return null;
  const { access, public_folders: folders = [] } = report.data;
  const own = folders.find((one) => one.folder === folder);
  const wider = access === "public-read" ? { folder: "" } : folders.find((one) => one !== own && folder.startsWith(one.folder));
  const path = bucketPath(bucket, `/public${query({ folder }) || "?folder="}`);
  async function change(event, method, body) {
    const input = event.target;
    await call(method, path, body).catch((error) => {
      input.checked = !input.checked;
      failed(error);
    });
    report.reload();
    onChange();
  }
  return html`
    <section>
      <label><input type="checkbox" role="switch" checked=${Boolean(own)} onChange=${(event) => change(event, own ? "DELETE" : "PUT")} /> Public: everybody may read the objects</label>
      ${own && html`
        <label><input type="checkbox" role="switch" checked=${own.listing} onChange=${(event) => change(event, "PUT", { listing: !own.listing })} /> Everybody may also list their names</label>
        <${Copied} label="The addresses of the objects begin with" text=${`${origin}/${bucket}/${folder.split("/").map(encodeURIComponent).join("/")}`} />
      `}
      ${wider && html`<p class="soft">The objects are public anyway, because ${bucket}/${wider.folder} is.</p>`}
    </section>
  `;
}

// `name` is a key, or a folder, which is empty for the whole bucket. `onChange` follows a change of what is public.
export function Share({ session, bucket, name, onChange, onClose }) {
  const isFolder = name === "" || name.endsWith("/");
  const isTemporary = Boolean(session.role || session.dn || session.issuer);
  const address = useLoaded(async () => {
    const endpoint = await call("GET", "/endpoint");
    const reached = endpoint.is_public ? endpoint.url : await reachedOrigin(endpoint);
    return { origin: reached || endpoint.url, isReached: Boolean(reached) };
  }, []);
  return html`
    <${Dialog} title=${isFolder ? `Share ${bucket}/${name}` : "Share a link"} onClose=${onClose}>
      <div class="sharing">
        <${Waiting} loaded=${address}>${({ origin, isReached }) => {
          if (!isFolder && (isTemporary || !isReached || name.startsWith("/"))) return html`<${SignedLink} bucket=${bucket} name=${name} />`;
          return html`
            ${!isReached && html`<p class="soft">This browser does not reach the object port at ${origin}. Put the address that others use in its place, or set <code>s3.public_url</code>.</p>`}
            ${isFolder && html`<${Public} bucket=${bucket} folder=${name} origin=${origin} onChange=${onChange} />`}
            ${isTemporary
              ? html`<p class="soft">A link to a folder needs an access key. Sign in with one to create it.</p>`
              : html`<${Links} bucket=${bucket} name=${name} isFolder=${isFolder} origin=${origin} />`}
          `;
        }}<//>
      </div>
    <//>
  `;
}
