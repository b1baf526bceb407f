// The dialog that shares an object or a folder: with a person, by revocable links, or by making it public.

import { html, useLayoutEffect, useRef, useState } from "../../vendor/preact.js";
import { bucketPath, callApi, createSharedLink, findReachableOrigin, getter, hasPermission, queryString } from "../../parts/api.js";
import { Dialog, openConfirm } from "../../parts/dialog.js";
import { CopyField, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { Form } from "../../parts/form.js";
import { fullTime } from "../../parts/format.js";
import { Radios } from "../../parts/inputs.js";
import { FolderAccess } from "./folder_access.js";

const DAY_S = 86400;
const PRESIGNED_LIFETIMES = [["1 hour", 3600], ["1 day", DAY_S], ["7 days", 7 * DAY_S]];
const LIFETIMES = [...PRESIGNED_LIFETIMES, ["30 days", 30 * DAY_S], ["1 year", 365 * DAY_S], ["No expiry", 0]];
const PUBLIC_ACCESS = [["private", "Not public"], ["read", "Anyone can read the objects"], ["list", "Anyone can read and list the objects"]];

// The form that creates a link. `onCreate` receives the lifetime in seconds. While a link is shown, the button
// appears only for another lifetime, so that a double click creates one link.
const LinkForm = ({ choices, initial, hasLink, onCreate, children }) => html`
  <${Form} action="Create a link" buttons=${({ submit, isChanged }) => (isChanged || !hasLink) && submit} onSubmit=${(form) => onCreate(Number(form.get("lifetime")))}>
    <fieldset>
      <legend>Link expires after</legend>
      <div class="choices">
        ${choices.map(([text, seconds]) => html`<label><input type="radio" name="lifetime" value=${seconds} defaultChecked=${seconds === initial} /> ${text}</label>`)}
      </div>
    </fieldset>
    <p class="muted">${children}</p>
  <//>
`;

function ShownLink({ url, children }) {
  const element = useRef();
  useLayoutEffect(() => element.current.querySelector("input").focus(), [url]); // the button that had the focus is gone
  return html`<section ref=${element}><${CopyField} label="Link" text=${url} />${children}</section>`;
}

// A presigned link, which the server does not store. It is the only kind that temporary credentials can create, and it
// expires with them.
function PresignedLink({ bucket, name, endsAt }) {
  const [link, setLink] = useState();
  async function create(lifetime) {
    setLink({ url: await createSharedLink(bucket, name, { expires_s: lifetime }), until: Math.min(Date.now() + 1000 * lifetime, endsAt) });
  }
  return html`
    <section>
      <${LinkForm} choices=${PRESIGNED_LIFETIMES} initial=${3600} hasLink=${Boolean(link)} onCreate=${create}>
        Anyone with the link can read this object. You cannot revoke the link, and signing out does not end it.
        ${endsAt < Infinity && ` It expires with your sign-in at the latest, on ${fullTime(endsAt)}.`}
      <//>
    </section>
    ${link && html`<${ShownLink} url=${link.url}><p class="muted">The link works until ${fullTime(link.until)}.</p><//>`}
  `;
}

// Lists, creates and revokes the links to an object or folder. For a folder, the list includes links to its content.
function Links({ bucket, name, isFolder, base }) {
  const [shown, setShown] = useState();
  const path = bucketPath(bucket, "/links");
  const listed = useCurrent(getter(path), [bucket]);
  const links = (listed.data?.links ?? []).filter(({ key }) => (isFolder ? key.startsWith(name) : key === name)).reverse();
  const create = async (lifetime) => setShown(await callApi("POST", path, { key: name, expires_s: lifetime }));
  const revoke = ({ id, key }) => openConfirm({
    title: "Revoke the link",
    action: "Revoke",
    text: `This link to ${bucket}/${key} stops working for everybody who has it.`,
    onSubmit: () => callApi("DELETE", `${path}/${id}`),
    onDone: () => setShown((one) => (one?.id === id ? undefined : one)),
    notice: "The link was revoked.",
  });
  return html`
    <section>
      <${LinkForm} choices=${LIFETIMES} initial=${7 * DAY_S} hasLink=${Boolean(shown)} onCreate=${create}>
        Anyone with the link can ${isFolder ? "list and read this folder" : "read this object"}, until the link expires, you revoke it, or your access key is no longer valid.
      <//>
    </section>
    ${shown && html`<${ShownLink} url=${base + shown.path} />`}
    <${WhenLoaded} loaded=${listed}>${() => links.length > 0 && html`
      <section>
        <h3>Links</h3>
        <ul class="versions">
          ${links.map((one) => html`
            <li key=${one.id}>
              <span>${bucket}/${one.key}<small>${one.expires ? `Until ${fullTime(one.expires)}` : "No expiry"}, by ${one.owner}</small></span>
              ${one.path && one.id !== shown?.id && html`<button class="secondary" onClick=${() => setShown(one)}>Show</button>`}
              <button class="secondary" onClick=${() => revoke(one)}>Revoke</button>
            </li>
          `)}
        </ul>
      </section>
    `}<//>
  `;
}

// The form that makes a folder public. Renders nothing if the user may not read the bucket's policy.
function PublicFolder({ bucket, folder, origin, isReached }) {
  const load = getter(bucketPath(bucket, "/access"));
  const report = useCurrent(load, [bucket]);
  if (!report.data) return null;
  const ownOf = ({ public_folders: folders = [] }) => folders.find((one) => one.folder === folder);
  const levelOf = (found) => (ownOf(found) ? (ownOf(found).listing ? "list" : "read") : "private");
  const { access, public_folders: folders = [], still_public: exposures = [] } = report.data;
  const own = ownOf(report.data);
  const other = exposures.find(({ by }) => !by.startsWith("the public "));
  const publicParent = access === "public-read" ? { folder: "" } : folders.find((one) => one !== own && folder.startsWith(one.folder));
  const path = bucketPath(bucket, `/public${queryString({ folder }) || "?folder="}`);
  const save = (form) => (form.get("level") === "private" ? callApi("DELETE", path) : callApi("PUT", path, { listing: form.get("level") === "list" }));
  return html`
    <section>
      <${Form} load=${load} edited=${levelOf} onSubmit=${save} notice="The public access is saved.">${(found) => html`
        <${Radios} legend="Public access" name="level" value=${levelOf(found)} options=${PUBLIC_ACCESS} />
      `}<//>
      ${own && html`<${CopyField} label="Base URL of the objects" text=${`${origin}/${bucket}/${folder.split("/").map(encodeURIComponent).join("/")}`} />`}
      ${own && !isReached && html`<p class="muted">This browser cannot reach that address. Replace it with one that others can reach, or set <code>s3.public_url</code>.</p>`}
      ${publicParent && html`<p class="muted">The objects are already public, because ${bucket}/${publicParent.folder} is public.</p>`}
      ${!own && !publicParent && other && html`<p class="muted">The objects may be public anyway, because of ${other.by}.</p>`}
    </section>
  `;
}

// `name` is an object key or a folder, and is empty for the entire bucket.
export function Share({ session, bucket, name, onClose }) {
  const isFolder = name === "" || name.endsWith("/");
  const isTemporary = Boolean(session.role || session.dn || session.issuer);
  const address = useLoaded(async () => {
    const endpoint = await callApi("GET", "/endpoint");
    const reached = endpoint.is_public ? endpoint.url : await findReachableOrigin(endpoint);
    return { origin: reached || endpoint.url, isReached: Boolean(reached) };
  }, []);
  function links({ origin, isReached }) {
    if (!isTemporary && !name.startsWith("/")) {
      return html`<${Links} bucket=${bucket} name=${name} isFolder=${isFolder} base=${isReached ? origin : new URL("objects", location.href).href} />`;
    }
    if (!isFolder) return html`<${PresignedLink} bucket=${bucket} name=${name} endsAt=${isTemporary ? 1000 * session.expires_s : Infinity} />`;
    return html`<section><p class="muted">${isTemporary ? "A link to a folder needs a sign-in with an access key." : "A folder whose name begins with a slash cannot have a link."} You can share its files one by one.</p></section>`;
  }
  return html`
    <${Dialog} title=${isFolder ? `Share ${bucket}/${name}` : "Share a link"} onClose=${onClose}>
      <div class="sharing">
        ${isFolder && ["ReadUsers", "ManageUsers"].every((action) => hasPermission(session, action)) && html`<${FolderAccess} bucket=${bucket} folder=${name} />`}
        <${WhenLoaded} loaded=${address}>${(found) => html`
          ${links(found)}
          ${isFolder && html`<${PublicFolder} bucket=${bucket} folder=${name} ...${found} />`}
        `}<//>
      </div>
    <//>
  `;
}
