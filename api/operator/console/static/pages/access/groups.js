// The page of groups and roles. A role grants permissions to people who sign in through an identity provider.

import { html, useState } from "../../vendor/preact.js";
import { callApi, callIam, hasPermission, listAllIam } from "../../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../../parts/dialog.js";
import { Badge, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { notify, notifyError } from "../../parts/notices.js";
import { navigate, routeUrl } from "../../parts/route.js";
import { Members, Policies } from "./attached.js";

const SESSION_S = 43200; // the maximum session duration of a role
// The inline policy of a disabled group, as in `api/core/access/permissions.py`.
const DISABLED = "DisabledGroup";
const DISABLING_POLICY = '{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}';

const NameField = () => html`
  <label>Name<input name="name" required maxlength="64" pattern="[A-Za-z0-9+=,.@_\\-]+" title="Letters, digits and + = , . @ _ -" autocapitalize="off" spellcheck="false" autofocus /></label>
`;

// Deletes a group or role. IAM requires that its members and policies are removed first.
async function deleteEntity(kind, name) {
  const nameParameter = { [`${kind}Name`]: name };
  for (const { UserName } of kind === "Group" ? await listAllIam("GetGroup", "Users", nameParameter) : []) await callIam("RemoveUserFromGroup", { ...nameParameter, UserName });
  for (const { PolicyArn } of await listAllIam(`ListAttached${kind}Policies`, "AttachedPolicies", nameParameter)) await callIam(`Detach${kind}Policy`, { ...nameParameter, PolicyArn });
  for (const PolicyName of await listAllIam(`List${kind}Policies`, "PolicyNames", nameParameter)) await callIam(`Delete${kind}Policy`, { ...nameParameter, PolicyName });
  await callIam(`Delete${kind}`, nameParameter);
}

// Returns a trust policy that accepts the users of `issuer` whose token has `value` in `claim`.
function trustPolicy(account, issuer, claim, value) {
  const provider = issuer.replace(/^https?:\/\//, "");
  const isVerified = claim.toLowerCase() === "email" && { StringEquals: { [`${provider}:email_verified`]: "true" } };
  const statement = {
    Effect: "Allow",
    Principal: { Federated: `arn:aws:iam::${account}:oidc-provider/${provider}` },
    Action: "sts:AssumeRoleWithWebIdentity",
    Condition: { "ForAnyValue:StringEquals": { [`${provider}:${claim}`]: value }, ...isVerified },
  };
  return JSON.stringify({ Version: "2012-10-17", Statement: [statement] });
}

// Shows a trust policy as JSON, with a plain-English summary if it has the form that `trustPolicy` generates.
function TrustPolicy({ document }) {
  const policy = JSON.parse(decodeURIComponent(document));
  const [first, ...others] = [policy.Statement].flat();
  const [[key, value] = []] = Object.entries(first.Condition?.["ForAnyValue:StringEquals"] ?? {});
  const [, provider, claim] = /^(.*):(.*)$/.exec(key) ?? [];
  const isSimple = claim && !others.length && JSON.stringify(policy) === trustPolicy(`${first.Principal?.Federated}`.split(":")[4], provider, claim, value);
  return html`
    <section>
      <h3>Who can assume this role</h3>
      ${isSimple && html`<p>Users of <code>${provider}</code> whose claim <strong>${claim}</strong> has the value <strong>${value}</strong>.</p>`}
      <details open=${!isSimple}><summary>Trust policy</summary><pre class="code" tabindex="0">${JSON.stringify(policy, null, 2)}</pre></details>
    </section>
  `;
}

function NewRole({ session, issuers, onCreated, onClose }) {
  async function add(form) {
    const { name, issuer, claim, value } = Object.fromEntries(form);
    const AssumeRolePolicyDocument = trustPolicy(session.arn.split(":")[4], issuer, claim.trim(), value.trim());
    await callIam("CreateRole", { RoleName: name, AssumeRolePolicyDocument, MaxSessionDuration: String(SESSION_S) });
    onCreated({ role: name });
  }
  return html`
    <${FormDialog} title="New role" action="Create" onSubmit=${add} onClose=${onClose}>
      <${NameField} />
      <label>Identity provider<select name="issuer">${issuers.map(({ issuer, label }) => html`<option value=${issuer}>${label}</option>`)}</select></label>
      <label>Claim<input name="claim" required defaultValue="groups" autocapitalize="off" spellcheck="false" /></label>
      <label>Required value<input name="value" required placeholder="storage-admins" autocapitalize="off" spellcheck="false" /></label>
      <p class="muted">Matching users get this role at sign-in if it is listed under <code>roles</code> in the identity provider's section of <code>cluster.toml</code>.</p>
    <//>
  `;
}

function GroupState({ group: GroupName, mayChange }) {
  const inline = useLoaded(() => listAllIam("ListGroupPolicies", "PolicyNames", { GroupName }), []);
  const [isDialogOpen, setDialogOpen] = useState(false);
  async function change(verb, more) {
    await callIam(`${verb}GroupPolicy`, { GroupName, PolicyName: DISABLED, ...more });
    notify("The group was updated.");
    inline.reload();
  }
  if (!inline.data) return null;
  const isDisabled = inline.data.includes(DISABLED);
  const toggle = () => (isDisabled ? change("Delete").catch(notifyError) : setDialogOpen(true));
  return html`
    <section>
      <h3>State ${mayChange && html`<button class="link" onClick=${toggle}>${isDisabled ? "Enable" : "Disable"}</button>`}</h3>
      <p>${isDisabled ? html`<${Badge} kind="warn">disabled<//> All requests of its members are denied.` : "Its members have the group's permissions."}</p>
    </section>
    ${isDialogOpen && html`
      <${Confirm} title="Disable the group" action="Disable" onClose=${() => setDialogOpen(false)} onSubmit=${() => change("Put", { PolicyDocument: DISABLING_POLICY })}>
        All requests by the members of <strong>${GroupName}</strong> will be denied, even those that their other policies allow.
      <//>
    `}
  `;
}

function EntityDetails({ kind, entity, mayChange, onChange }) {
  const name = entity[`${kind}Name`];
  const word = kind.toLowerCase();
  const [isConfirmingDelete, setConfirmingDelete] = useState(false);
  const close = () => navigate(["groups"]);
  return html`
    <${Dialog} side title=${name} onClose=${close}>
      ${kind === "Group" && html`<${GroupState} group=${name} mayChange=${mayChange} />`}
      <${Policies} kind=${kind} name=${name} mayChange=${mayChange} />
      ${kind === "Group" ? html`<${Members} group=${name} mayChange=${mayChange} />` : html`<${TrustPolicy} document=${entity.AssumeRolePolicyDocument} />`}
      ${mayChange && html`<footer><button class="danger" onClick=${() => setConfirmingDelete(true)}><${Icon} name="trash" /> Delete the ${word}</button></footer>`}
      ${isConfirmingDelete && html`
        <${Confirm} title=${`Delete the ${word}`} action="Delete" onClose=${() => setConfirmingDelete(false)} onSubmit=${async () => { await deleteEntity(kind, name); onChange(); close(); }}>
          <strong>${name}</strong> will be deleted. ${kind === "Group" ? "Its members are kept, but lose the group's permissions." : "Everyone who uses this role is signed out immediately."}
        <//>
      `}
    <//>
  `;
}

const EntityList = ({ loaded, kind, empty }) => html`
  <${WhenLoaded} loaded=${loaded}>${(found) => (found.length ? html`
    <ul class="links">${found.map(({ [`${kind}Name`]: name }) => html`
      <li key=${name}><a href=${routeUrl(["groups"], { [kind.toLowerCase()]: name })}><${Icon} name="group" /> <span>${name}</span></a></li>
    `)}</ul>
  ` : html`<p>${empty}</p>`)}<//>
`;

export function Groups({ route, session }) {
  const mayChange = hasPermission(session, "ManageUsers");
  const groups = useLoaded(() => listAllIam("ListGroups", "Groups"), []);
  const roles = useLoaded(() => listAllIam("ListRoles", "Roles"), []);
  const issuers = useLoaded(() => callApi("GET", "/issuers"), []).data?.issuers ?? [];
  const [dialog, setDialog] = useState(null);
  const reload = () => { groups.reload(); roles.reload(); };
  const showCreated = (shown) => { reload(); navigate(["groups"], shown); };
  async function addGroup(form) {
    await callIam("CreateGroup", { GroupName: form.get("name") });
    showCreated({ group: form.get("name") });
  }
  const group = groups.data?.find(({ GroupName }) => GroupName === route.query.group);
  const role = roles.data?.find(({ RoleName }) => RoleName === route.query.role);
  return html`
    <main>
      <header class="title">
        <h1>Groups</h1>
        ${mayChange && issuers.length > 0 && html`<button class="secondary" onClick=${() => setDialog("role")}><${Icon} name="plus" /> New role</button>`}
        ${mayChange && html`<button onClick=${() => setDialog("group")}><${Icon} name="plus" /> New group</button>`}
      </header>
      <section class="card">
        <h2>Groups of users</h2>
        <p class="muted">Each member has the permissions of the group's policies.</p>
        <${EntityList} loaded=${groups} kind="Group" empty="No groups yet." />
      </section>
      ${(issuers.length > 0 || roles.data?.length > 0) && html`
        <section class="card">
          <h2>Roles</h2>
          <p class="muted">People who sign in through an identity provider need no user. They assume a role, and get the permissions of its policies.</p>
          <${EntityList} loaded=${roles} kind="Role" empty="No roles yet, so nobody can sign in through an identity provider." />
        </section>
      `}
      ${dialog === "group" && html`<${FormDialog} title="New group" action="Create" onSubmit=${addGroup} onClose=${() => setDialog(null)}><${NameField} /><//>`}
      ${dialog === "role" && html`<${NewRole} session=${session} issuers=${issuers} onCreated=${showCreated} onClose=${() => setDialog(null)} />`}
      ${(group ?? role) && html`<${EntityDetails} key=${(group ?? role).Arn} kind=${group ? "Group" : "Role"} entity=${group ?? role} mayChange=${mayChange} onChange=${reload} />`}
    </main>
  `;
}
