// The keys of whoever is signed in: access keys of a user, or the temporary credentials of a role.

import { html, useState } from "../../vendor/preact.js";
import { all, call, iam } from "../../parts/api.js";
import { Confirm, Dialog } from "../../parts/dialog.js";
import { Badge, Copied, Waiting, useLoaded } from "../../parts/fields.js";
import { ago, fullTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { failed } from "../../parts/notices.js";

export const NewKey = ({ made, onClose }) => html`
  <${Dialog} title="The new access key" onClose=${onClose}>
    <${Copied} label="Access key" text=${made.access_key} />
    <${Copied} label="Secret key" text=${made.secret_key} />
    <p class="problem"><${Icon} name="alert" /> The secret key is shown only this once.</p>
    <footer><button onClick=${onClose}>I have stored it</button></footer>
  <//>
`;

// The keys with their last use; null if the user may not list them.
async function loadKeys() {
  const withUse = async (key) => ({ ...key, ...(await iam("GetAccessKeyLastUsed", { AccessKeyId: key.AccessKeyId }).catch(() => null)) });
  try {
    return await Promise.all((await all("ListAccessKeys", "AccessKeyMetadata")).map(withUse));
  } catch (error) {
    if (error.code === "AccessDenied") return null;
    throw error;
  }
}

function Key({ entry: { AccessKeyId, Status, CreateDate, AccessKeyLastUsed }, isCurrent, onChange, onRemove }) {
  const isActive = Status === "Active";
  const used = AccessKeyLastUsed && (AccessKeyLastUsed.LastUsedDate ? `used ${ago(AccessKeyLastUsed.LastUsedDate)}` : !isCurrent && "never used");
  const toggle = () => iam("UpdateAccessKey", { AccessKeyId, Status: isActive ? "Inactive" : "Active" }).then(onChange, failed);
  return html`
    <li>
      <span><code>${AccessKeyId}</code>${isCurrent && html` <${Badge} kind="good">this session<//>`}${!isActive && html` <${Badge} kind="warn">inactive<//>`}
        <small>${[`created ${ago(CreateDate)}`, used].filter(Boolean).join(" · ")}</small></span>
      ${!isCurrent && html`
        <button class="link" onClick=${toggle}>${isActive ? "Deactivate" : "Activate"}</button>
        <button class="quiet" aria-label=${`Delete the key ${AccessKeyId}`} title="Delete" onClick=${onRemove}><${Icon} name="trash" /></button>
      `}
    </li>
  `;
}

function OfUser({ session }) {
  const keys = useLoaded(loadKeys, []);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  function added({ AccessKey }) {
    setDialog({ made: { access_key: AccessKey.AccessKeyId, secret_key: AccessKey.SecretAccessKey } });
    keys.reload();
  }
  return html`
    <header class="title"><h1>My keys</h1>
      ${keys.data && html`<button onClick=${() => iam("CreateAccessKey").then(added, failed)}><${Icon} name="plus" /> New key</button>`}</header>
    <section class="card">
      <h2>Access keys of ${session.name}</h2>
      <${Waiting} loaded=${keys}>${(found) => (found ? html`
        <p class="soft">Give each program a key of its own.${found.some((one) => one.AccessKeyId === session.access_key) && " To replace the key of this session, sign in with another one first."}</p>
        <ul class="keys">${found.map((entry) => html`
          <${Key} key=${entry.AccessKeyId} entry=${entry} isCurrent=${entry.AccessKeyId === session.access_key} onChange=${keys.reload} onRemove=${() => setDialog({ remove: entry.AccessKeyId })} />
        `)}</ul>
      ` : html`
        <ul class="keys"><li><span><code>${session.access_key}</code> <${Badge} kind="good">this session<//></span></li></ul>
        <p class="soft">To create and delete keys here, ask an administrator for the policy <code>ManageOwnKeys</code>.</p>
      `)}<//>
    </section>
    ${dialog?.made && html`<${NewKey} made=${dialog.made} onClose=${close} />`}
    ${dialog?.remove && html`
      <${Confirm} title="Delete the key" action="Delete" onClose=${close} onSubmit=${async () => { await iam("DeleteAccessKey", { AccessKeyId: dialog.remove }); keys.reload(); }}>
        Programs that use <code>${dialog.remove}</code> will be refused at once.
      <//>
    `}
  `;
}

function Temporary({ session, children }) {
  const [keys, setKeys] = useState(null);
  return html`
    ${children ?? html`<header class="title"><h1>My keys</h1></header>`}
    <section class="card">
      <h2>Temporary credentials</h2>
      <p class="soft">They give an S3 client the rights of ${session.role ? "your role" : "the user"} <strong>${session.role ?? session.name}</strong> until ${fullTime(session.expires_s * 1000)}, even if you sign out.</p>
      ${keys ? html`
        <${Copied} label="Access key" text=${keys.access_key} />
        <${Copied} label="Secret key" text=${keys.secret_key} />
        <${Copied} label="Session token" text=${keys.session_token} />
        <${Copied} label="All three for a shell" text=${`export AWS_ACCESS_KEY_ID=${keys.access_key} AWS_SECRET_ACCESS_KEY=${keys.secret_key} AWS_SESSION_TOKEN=${keys.session_token}`} />
      ` : html`<button onClick=${() => call("GET", "/credentials").then(setKeys, failed)}>Show them</button>`}
    </section>
  `;
}

// A user of LDAP or an issuer has access keys only where the cluster allows that.
function OfExternal({ session }) {
  const hasKeys = useLoaded(loadKeys, []).data;
  return html`<${Temporary} session=${session} children=${hasKeys && html`<${OfUser} session=${session} />`} />`;
}

const OfRoot = ({ session }) => html`
  <header class="title"><h1>My keys</h1></header>
  <section class="card">
    <h2>The root key</h2>
    <p>You signed in with the root key, <code>${session.access_key}</code>. The command <code>trilith key rotate-root</code> replaces its secret key.</p>
    <p class="soft">For daily work, <a href="#/users">create a user</a> and attach the policy <code>ClusterAdministrator</code> to it.</p>
  </section>
`;

export const OwnKeys = ({ session }) => html`<main><${session.root ? OfRoot : session.role ? Temporary : session.dn || session.issuer ? OfExternal : OfUser} session=${session} /></main>`;
