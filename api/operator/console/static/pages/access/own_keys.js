// The page "My keys": the access keys of the signed-in user, or the temporary credentials of a role.

import { html, useState } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { callApi, callIam, listAllIam } from "../../parts/api.js";
import { Badge, CopyField, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { fullTime, relativeTime } from "../../parts/format.js";
import { Icon } from "../../parts/icons.js";
import { KeyButtons, showNewKey } from "./keys.js";

// Returns the user's access keys with their last use, or null if the user may not list them.
async function loadKeys() {
  const withLastUse = async (key) => ({ ...key, ...(await callIam("GetAccessKeyLastUsed", { AccessKeyId: key.AccessKeyId }).catch(() => null)) });
  try {
    return await Promise.all((await listAllIam("ListAccessKeys", "AccessKeyMetadata")).map(withLastUse));
  } catch (error) {
    if (error.code === "AccessDenied") return null;
    throw error;
  }
}

function Key({ entry: { AccessKeyId, Status, CreateDate, AccessKeyLastUsed }, isCurrent }) {
  const isActive = Status === "Active";
  const used = AccessKeyLastUsed && (AccessKeyLastUsed.LastUsedDate ? `used ${relativeTime(AccessKeyLastUsed.LastUsedDate)}` : !isCurrent && "never used");
  const setActive = (active) => callIam("UpdateAccessKey", { AccessKeyId, Status: active ? "Active" : "Inactive" });
  return html`
    <li>
      <span><code>${AccessKeyId}</code>${isCurrent && html` <${Badge} kind="good">this session<//>`}${!isActive && html` <${Badge} kind="warn">inactive<//>`}
        <small>${[`created ${relativeTime(CreateDate)}`, used].filter(Boolean).join(" · ")}</small></span>
      ${!isCurrent && html`<${KeyButtons} accessKey=${AccessKeyId} isActive=${isActive} setActive=${setActive} remove=${() => callIam("DeleteAccessKey", { AccessKeyId })} />`}
    </li>
  `;
}

function UserKeys({ session }) {
  const keys = useCurrent(loadKeys);
  const add = () => callIam("CreateAccessKey").then(({ AccessKey }) => showNewKey({ access_key: AccessKey.AccessKeyId, secret_key: AccessKey.SecretAccessKey }));
  return html`
    <header class="title"><h1>My keys</h1>
      ${keys.data && html`<${ActionButton} onRun=${add}><${Icon} name="plus" /> New key<//>`}</header>
    <section class="card">
      <h2>Access keys of ${session.name}</h2>
      <${WhenLoaded} loaded=${keys}>${(found) => (found ? html`
        <p class="muted">Use a separate key for each application.${found.some((one) => one.AccessKeyId === session.access_key) && " To replace the key of this session, sign in with another one first."}</p>
        <ul class="keys">${found.map((entry) => html`
          <${Key} key=${entry.AccessKeyId} entry=${entry} isCurrent=${entry.AccessKeyId === session.access_key} />
        `)}</ul>
      ` : html`
        <ul class="keys"><li><span><code>${session.access_key}</code> <${Badge} kind="good">this session<//></span></li></ul>
        <p class="muted">To create and delete keys here, ask an administrator for the policy <code>ManageOwnKeys</code>.</p>
      `)}<//>
    </section>
  `;
}

function TemporaryCredentials({ session, children }) {
  const [keys, setKeys] = useState(null);
  return html`
    ${children ?? html`<header class="title"><h1>My keys</h1></header>`}
    <section class="card">
      <h2>Temporary credentials</h2>
      <p class="muted">These credentials give an S3 client the permissions of ${session.role ? "your role" : "the user"} <strong>${session.role ?? session.name}</strong> until ${fullTime(session.expires_s * 1000)}, even if you sign out.</p>
      ${keys ? html`
        <${CopyField} label="Access key" text=${keys.access_key} />
        <${CopyField} label="Secret key" text=${keys.secret_key} />
        <${CopyField} label="Session token" text=${keys.session_token} />
        <${CopyField} label="As environment variables" text=${`export AWS_ACCESS_KEY_ID=${keys.access_key} AWS_SECRET_ACCESS_KEY=${keys.secret_key} AWS_SESSION_TOKEN=${keys.session_token}`} />
      ` : html`<${ActionButton} onRun=${() => callApi("GET", "/credentials").then(setKeys)}>Show credentials<//>`}
    </section>
  `;
}

// The page for a user from LDAP or an identity provider, who can have access keys only if the cluster allows it.
function ExternalUserKeys({ session }) {
  const hasKeys = useLoaded(loadKeys, []).data;
  return html`<${TemporaryCredentials} session=${session} children=${hasKeys && html`<${UserKeys} session=${session} />`} />`;
}

const RootKey = ({ session }) => html`
  <header class="title"><h1>My keys</h1></header>
  <section class="card">
    <h2>The root key</h2>
    <p>You signed in with the root key, <code>${session.access_key}</code>. The command <code>trilith key rotate-root</code> replaces its secret key.</p>
    <p class="muted">For daily work, <a href="#/users">create a user</a> and attach the policy <code>ClusterAdministrator</code> to it.</p>
  </section>
`;

export const OwnKeys = ({ session }) => html`<main><${session.root ? RootKey : session.role ? TemporaryCredentials : session.dn || session.issuer ? ExternalUserKeys : UserKeys} session=${session} /></main>`;
