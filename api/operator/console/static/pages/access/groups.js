// The page of groups and roles. A role grants permissions to people who sign in through an identity provider.

import { html } from "../../vendor/preact.js";
import { ActionButton } from "../../parts/action.js";
import { callIam, getter, hasPermission, listAllIam } from "../../parts/api.js";
import { Dialog, openConfirm, openForm } from "../../parts/dialog.js";
import { Badge, WhenLoaded, useCurrent, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { Field, IamNameField, Select } from "../../parts/inputs.js";
import { PolicyEditor, formatIamPolicy } from "../../parts/policy_editor.js";
import { navigate, routeUrl } from "../../parts/route.js";
import { Members, Policies } from "./attached.js";
import { InlinePolicies } from "./inline_policies.js";

const SESSION_S = 43200; // the maximum session duration of a role
// The inline policy of a disabled group, as in `api/core/access/permissions.py`.
const DISABLED = "DisabledGroup";
const DISABLING_POLICY = '{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}';

const show = (query) => navigate(["groups"], query);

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
  const provider = issuer.replace(/^https?:\/\//, "").split(" ")[0]; // a second client of an issuer is listed as `URL CLIENT_ID`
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
function TrustPolicy({ role: { RoleName, AssumeRolePolicyDocument: document }, mayChange }) {
  const change = () => openForm({
    title: "Trust policy",
    wide: true,
    load: async () => formatIamPolicy((await callIam("GetRole", { RoleName })).Role.AssumeRolePolicyDocument),
    fields: (text) => html`<${PolicyEditor} initial=${text} kind="trust" mayCheck />`,
    onSubmit: (draft) => callIam("UpdateAssumeRolePolicy", { RoleName, PolicyDocument: draft.get("policy") }),
    fieldOf: "policy",
  });
  const policy = JSON.parse(decodeURIComponent(document));
  const [first, ...others] = [policy.Statement].flat();
  const [[key, value] = []] = Object.entries(first.Condition?.["ForAnyValue:StringEquals"] ?? {});
  const [, provider, claim] = /^(.*):(.*)$/.exec(key) ?? [];
  const isSimple = claim && !others.length && JSON.stringify(policy) === trustPolicy(`${first.Principal?.Federated}`.split(":")[4], provider, claim, value);
  return html`
    <section>
      <h3>Who can assume this role ${mayChange && html`<button class="link" aria-label="Change the trust policy" onClick=${change}>Change</button>`}</h3>
      ${isSimple && html`<p>Users of <code>${provider}</code> whose claim <strong>${claim}</strong> has the value <strong>${value}</strong>.</p>`}
      <details open=${!isSimple}><summary>Trust policy</summary><pre class="code" tabindex="0">${JSON.stringify(policy, null, 2)}</pre></details>
    </section>
  `;
}

const addRole = (session, issuers) => openForm({
  title: "New role",
  action: "Create",
  fields: html`
    <${IamNameField} maxlength="64" />
    <${Select} label="Identity provider" name="issuer" options=${issuers.map(({ issuer, label }) => [issuer, label])} />
    <${Field} label="Claim" name="claim" required value="groups" />
    <${Field} label="Required value" name="value" required placeholder="storage-admins" />
    <p class="muted">Matching users get this role at sign-in if it is listed under <code>roles</code> in the identity provider's section of <code>cluster.toml</code>.</p>
  `,
  onSubmit(draft) {
    const { name, issuer, claim, value } = Object.fromEntries(draft);
    const AssumeRolePolicyDocument = trustPolicy(session.arn.split(":")[4], issuer, claim.trim(), value.trim());
    return callIam("CreateRole", { RoleName: name, AssumeRolePolicyDocument, MaxSessionDuration: String(SESSION_S) });
  },
  fieldOf: { EntityAlreadyExists: "name" },
  onDone: ({ Role }) => show({ role: Role.RoleName }),
});

const addGroup = () => openForm({
  title: "New group",
  action: "Create",
  fields: html`<${IamNameField} maxlength="64" />`,
  onSubmit: (draft) => callIam("CreateGroup", { GroupName: draft.get("name") }),
  fieldOf: "name",
  onDone: ({ Group }) => show({ group: Group.GroupName }),
});

function GroupState({ group: GroupName, mayChange }) {
  const inline = useCurrent(() => listAllIam("ListGroupPolicies", "PolicyNames", { GroupName }));
  if (!inline.data) return null;
  const isDisabled = inline.data.includes(DISABLED);
  const disable = () => openConfirm({
    title: "Disable the group",
    action: "Disable",
    text: html`All requests by the members of <strong>${GroupName}</strong> will be denied, even those that their other policies allow.`,
    onSubmit: () => callIam("PutGroupPolicy", { GroupName, PolicyName: DISABLED, PolicyDocument: DISABLING_POLICY }),
  });
  return html`
    <section>
      <h3>State ${mayChange && (isDisabled
        ? html`<${ActionButton} class="link" onRun=${() => callIam("DeleteGroupPolicy", { GroupName, PolicyName: DISABLED })}>Enable<//>`
        : html`<button class="link" onClick=${disable}>Disable</button>`)}</h3>
      <p>${isDisabled ? html`<${Badge} kind="warn">disabled<//> All requests of its members are denied.` : "Its members have the group's permissions."}</p>
    </section>
  `;
}

function EntityDetails({ kind, entity, mayChange }) {
  const name = entity[`${kind}Name`];
  const word = kind.toLowerCase();
  const remove = () => openConfirm({
    title: `Delete the ${word}`,
    action: "Delete",
    text: html`<strong>${name}</strong> will be deleted. ${kind === "Group" ? "Its members are kept, but lose the group's permissions." : "Everyone who uses this role is signed out immediately."}`,
    onSubmit: () => deleteEntity(kind, name),
    onDone: () => show(),
  });
  return html`
    <${Dialog} side title=${name} onClose=${() => show()}>
      ${kind === "Group" && html`<${GroupState} group=${name} mayChange=${mayChange} />`}
      <${InlinePolicies} kind=${kind} name=${name} except=${DISABLED} mayChange=${mayChange} />
      <${Policies} kind=${kind} name=${name} mayChange=${mayChange} />
      ${kind === "Group" ? html`<${Members} group=${name} mayChange=${mayChange} />` : html`<${TrustPolicy} role=${entity} mayChange=${mayChange} />`}
      ${mayChange && html`<footer><button class="danger" onClick=${remove}><${Icon} name="trash" /> Delete the ${word}</button></footer>`}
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
  const groups = useCurrent(() => listAllIam("ListGroups", "Groups"));
  const roles = useCurrent(() => listAllIam("ListRoles", "Roles"));
  const issuers = useLoaded(getter("/issuers"), []).data?.issuers ?? [];
  const group = groups.data?.find(({ GroupName }) => GroupName === route.query.group);
  const role = roles.data?.find(({ RoleName }) => RoleName === route.query.role);
  return html`
    <main>
      <header class="title">
        <h1>Groups</h1>
        ${mayChange && issuers.length > 0 && html`<button class="secondary" onClick=${() => addRole(session, issuers)}><${Icon} name="plus" /> New role</button>`}
        ${mayChange && html`<button onClick=${addGroup}><${Icon} name="plus" /> New group</button>`}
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
          <${EntityList} loaded=${roles} kind="Role" empty="No roles yet." />
        </section>
      `}
      ${(group ?? role) && html`<${EntityDetails} key=${(group ?? role).Arn} kind=${group ? "Group" : "Role"} entity=${group ?? role} mayChange=${mayChange} />`}
    </main>
  `;
}
