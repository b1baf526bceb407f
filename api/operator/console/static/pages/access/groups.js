// Groups of users, and roles, which are the groups of those who sign in by an issuer.

import { html, useState } from "../../vendor/preact.js";
import { all, call, iam, may } from "../../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../../parts/dialog.js";
import { Badge, Waiting, useLoaded } from "../../parts/fields.js";
import { Icon } from "../../parts/icons.js";
import { failed, notify } from "../../parts/notices.js";
import { go, to } from "../../parts/route.js";
import { Members, Policies } from "./attached.js";

const SESSION_S = 43200; // the longest that a role allows
// The inline policy of a disabled group, as in `api/core/access/permissions.py`.
const DISABLED = "DisabledGroup";
const DISABLING_POLICY = '{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}';

const Name = () => html`
  <label>Name<input name="name" required maxlength="64" pattern="[A-Za-z0-9+=,.@_\\-]+" title="Letters, digits and + = , . @ _ -" autocapitalize="off" spellcheck="false" autofocus /></label>
`;

// IAM deletes only what has neither members nor policies.
async function remove(kind, name) {
  const named = { [`${kind}Name`]: name };
  for (const { UserName } of kind === "Group" ? await all("GetGroup", "Users", named) : []) await iam("RemoveUserFromGroup", { ...named, UserName });
  for (const { PolicyArn } of await all(`ListAttached${kind}Policies`, "AttachedPolicies", named)) await iam(`Detach${kind}Policy`, { ...named, PolicyArn });
  for (const PolicyName of await all(`List${kind}Policies`, "PolicyNames", named)) await iam(`Delete${kind}Policy`, { ...named, PolicyName });
  await iam(`Delete${kind}`, named);
}

// The trust policy for the users of an issuer whose token has a value in a claim.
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

// A trust policy: in words if it has the form of `trustPolicy`, and as JSON.
function Trust({ document }) {
  const policy = JSON.parse(decodeURIComponent(document));
  const [first, ...others] = [policy.Statement].flat();
  const [[key, value] = []] = Object.entries(first.Condition?.["ForAnyValue:StringEquals"] ?? {});
  const [, provider, claim] = /^(.*):(.*)$/.exec(key) ?? [];
  const isSimple = claim && !others.length && JSON.stringify(policy) === trustPolicy(`${first.Principal?.Federated}`.split(":")[4], provider, claim, value);
  return html`
    <section>
      <h3>Who gets it</h3>
      ${isSimple && html`<p>Users of <code>${provider}</code> whose claim <strong>${claim}</strong> has the value <strong>${value}</strong>.</p>`}
      <details open=${!isSimple}><summary>Trust policy</summary><pre class="code" tabindex="0">${JSON.stringify(policy, null, 2)}</pre></details>
    </section>
  `;
}

function NewRole({ session, issuers, onMade, onClose }) {
  async function add(form) {
    const { name, issuer, claim, value } = Object.fromEntries(form);
    const AssumeRolePolicyDocument = trustPolicy(session.arn.split(":")[4], issuer, claim.trim(), value.trim());
    await iam("CreateRole", { RoleName: name, AssumeRolePolicyDocument, MaxSessionDuration: String(SESSION_S) });
    onMade({ role: name });
  }
  return html`
    <${FormDialog} title="New role" action="Create" onSubmit=${add} onClose=${onClose}>
      <${Name} />
      <label>For users of<select name="issuer">${issuers.map(({ issuer, label }) => html`<option value=${issuer}>${label}</option>`)}</select></label>
      <label>Whose claim<input name="claim" required defaultValue="groups" autocapitalize="off" spellcheck="false" /></label>
      <label>Has the value<input name="value" required placeholder="storage-admins" autocapitalize="off" spellcheck="false" /></label>
      <p class="soft">Sign-in gives the role to these users if <code>roles</code> in the issuer's section of <code>cluster.toml</code> names it.</p>
    <//>
  `;
}

function State({ group: GroupName, mayChange }) {
  const inline = useLoaded(() => all("ListGroupPolicies", "PolicyNames", { GroupName }), []);
  const [isAsking, setAsking] = useState(false);
  async function change(verb, more) {
    await iam(`${verb}GroupPolicy`, { GroupName, PolicyName: DISABLED, ...more });
    notify("The group is changed.");
    inline.reload();
  }
  if (!inline.data) return null;
  const isDisabled = inline.data.includes(DISABLED);
  const toggle = () => (isDisabled ? change("Delete").catch(failed) : setAsking(true));
  return html`
    <section>
      <h3>State ${mayChange && html`<button class="link" onClick=${toggle}>${isDisabled ? "Enable" : "Disable"}</button>`}</h3>
      <p>${isDisabled ? html`<${Badge} kind="warn">disabled<//> Its members may do nothing.` : "Its members have its rights."}</p>
    </section>
    ${isAsking && html`
      <${Confirm} title="Disable the group" action="Disable" onClose=${() => setAsking(false)} onSubmit=${() => change("Put", { PolicyDocument: DISABLING_POLICY })}>
        The members of <strong>${GroupName}</strong> will be refused everything, also what their other policies allow.
      <//>
    `}
  `;
}

function Details({ kind, entity, mayChange, onChange }) {
  const name = entity[`${kind}Name`];
  const word = kind.toLowerCase();
  const [isEnding, setEnding] = useState(false);
  const close = () => go(["groups"]);
  return html`
    <${Dialog} side title=${name} onClose=${close}>
      ${kind === "Group" && html`<${State} group=${name} mayChange=${mayChange} />`}
      <${Policies} kind=${kind} name=${name} mayChange=${mayChange} />
      ${kind === "Group" ? html`<${Members} group=${name} mayChange=${mayChange} />` : html`<${Trust} document=${entity.AssumeRolePolicyDocument} />`}
      ${mayChange && html`<footer><button class="danger" onClick=${() => setEnding(true)}><${Icon} name="trash" /> Delete the ${word}</button></footer>`}
      ${isEnding && html`
        <${Confirm} title=${`Delete the ${word}`} action="Delete" onClose=${() => setEnding(false)} onSubmit=${async () => { await remove(kind, name); onChange(); close(); }}>
          <strong>${name}</strong> will be gone. ${kind === "Group" ? "Its members stay, and lose its rights." : "All who have it are signed out at once."}
        <//>
      `}
    <//>
  `;
}

const List = ({ loaded, kind, empty }) => html`
  <${Waiting} loaded=${loaded}>${(found) => (found.length ? html`
    <ul class="links">${found.map(({ [`${kind}Name`]: name }) => html`
      <li key=${name}><a href=${to(["groups"], { [kind.toLowerCase()]: name })}><${Icon} name="group" /> <span>${name}</span></a></li>
    `)}</ul>
  ` : html`<p>${empty}</p>`)}<//>
`;

export function Groups({ route, session }) {
  const mayChange = may(session, "ManageUsers");
  const groups = useLoaded(() => all("ListGroups", "Groups"), []);
  const roles = useLoaded(() => all("ListRoles", "Roles"), []);
  const issuers = useLoaded(() => call("GET", "/issuers"), []).data?.issuers ?? [];
  const [dialog, setDialog] = useState(null);
  const reload = () => { groups.reload(); roles.reload(); };
  const made = (shown) => { reload(); go(["groups"], shown); };
  async function addGroup(form) {
    await iam("CreateGroup", { GroupName: form.get("name") });
    made({ group: form.get("name") });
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
        <p class="soft">Each member has the rights of the group's policies.</p>
        <${List} loaded=${groups} kind="Group" empty="No groups yet." />
      </section>
      ${(issuers.length > 0 || roles.data?.length > 0) && html`
        <section class="card">
          <h2>Roles</h2>
          <p class="soft">People who sign in by an issuer have no user here. They get a role, with the rights of its policies.</p>
          <${List} loaded=${roles} kind="Role" empty="No roles yet, so nobody can sign in by an issuer." />
        </section>
      `}
      ${dialog === "group" && html`<${FormDialog} title="New group" action="Create" onSubmit=${addGroup} onClose=${() => setDialog(null)}><${Name} /><//>`}
      ${dialog === "role" && html`<${NewRole} session=${session} issuers=${issuers} onMade=${made} onClose=${() => setDialog(null)} />`}
      ${(group ?? role) && html`<${Details} key=${(group ?? role).Arn} kind=${group ? "Group" : "Role"} entity=${group ?? role} mayChange=${mayChange} onChange=${reload} />`}
    </main>
  `;
}
