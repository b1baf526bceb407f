// The Policies page: managed policies for users, and a simulator that explains whether a request is allowed.

import { html } from "../vendor/preact.js";
import { asArray, callIam, hasPermission, listAllIam } from "../parts/api.js";
import { Dialog, openForm } from "../parts/dialog.js";
import { Badge, WhenLoaded, useCurrent, useLoaded } from "../parts/fields.js";
import { Form, Plan } from "../parts/form.js";
import { plural } from "../parts/format.js";
import { Icon } from "../parts/icons.js";
import { IamNameField } from "../parts/inputs.js";
import { PolicyEditor, PolicySimulator, formatIamPolicy, formatPolicy, loadUserNames } from "../parts/policy_editor.js";
import { navigate, routeUrl } from "../parts/route.js";
import { AttachmentList } from "./access/attachment_list.js";

const VERSIONS_MAX = 5;

const EXAMPLE = formatPolicy({
  Version: "2012-10-17",
  Statement: [{ Effect: "Allow", Action: ["s3:GetObject", "s3:ListBucket"], Resource: ["arn:aws:s3:::photos", "arn:aws:s3:::photos/*"] }],
});

const showAll = () => navigate(["policies"]);

async function readDocument(PolicyArn) {
  const { Policy: { DefaultVersionId: VersionId } } = await callIam("GetPolicy", { PolicyArn });
  return formatIamPolicy((await callIam("GetPolicyVersion", { PolicyArn, VersionId })).PolicyVersion.Document);
}

// Returns the ids of the versions besides the default one, the newest first.
async function listOtherVersions(PolicyArn) {
  const { Versions } = await callIam("ListPolicyVersions", { PolicyArn });
  return asArray(Versions).filter(({ IsDefaultVersion }) => IsDefaultVersion !== "true").map(({ VersionId }) => VersionId);
}

// Saves a document as the policy's default version. IAM keeps at most five versions, so the oldest non-default version
// is deleted if necessary.
async function saveDocument(PolicyArn, PolicyDocument) {
  const create = () => callIam("CreatePolicyVersion", { PolicyArn, PolicyDocument, SetAsDefault: "true" });
  await create().catch(async (error) => {
    const others = error.code === "LimitExceeded" ? await listOtherVersions(PolicyArn) : [];
    if (others.length < VERSIONS_MAX - 1) throw error;
    await callIam("DeletePolicyVersion", { PolicyArn, VersionId: others.at(-1) });
    await create();
  });
}

// Throws if a user, group or role still has the policy.
async function checkUnused(PolicyArn) {
  const { Policy: { AttachmentCount, PermissionsBoundaryUsageCount } } = await callIam("GetPolicy", { PolicyArn });
  if (Number(AttachmentCount) > 0) throw new Error(`The policy is attached to ${plural(Number(AttachmentCount), "user, group or role", "users, groups or roles")}. Remove it there first.`);
  if (Number(PermissionsBoundaryUsageCount) > 0) throw new Error("The policy is the permissions boundary of a user or role. Remove it there first.");
}

// IAM deletes a policy only after its other versions.
const deletePolicy = ({ Arn: PolicyArn, PolicyName }) => openForm({
  title: "Delete the policy",
  action: "Delete",
  danger: true,
  fields: html`<${Plan} load=${() => checkUnused(PolicyArn)}>${() => html`<p><strong>${PolicyName}</strong> will be deleted, with its earlier versions.</p>`}<//>`,
  async onSubmit() {
    await checkUnused(PolicyArn);
    for (const VersionId of await listOtherVersions(PolicyArn)) await callIam("DeletePolicyVersion", { PolicyArn, VersionId });
    await callIam("DeletePolicy", { PolicyArn });
  },
  onDone: showAll,
});

const addPolicy = () => openForm({
  title: "New policy",
  action: "Create",
  wide: true,
  fields: html`<${IamNameField} maxlength="128" /><${PolicyEditor} initial=${EXAMPLE} mayCheck />`,
  onSubmit: (draft) => callIam("CreatePolicy", { PolicyName: draft.get("name"), PolicyDocument: draft.get("policy") }),
  fieldOf: { EntityAlreadyExists: "name", MalformedPolicyDocument: "policy" },
  notice: "The policy was created. Attach it to users, groups or roles.",
});

// Lists the users, groups or roles that a policy is attached to, with a drop-down to attach it to more.
function AttachedEntities({ policy, kind, mayChange }) {
  const PolicyArn = policy.Arn;
  const names = (found) => found.map((each) => ({ id: each[`${kind}Name`], name: each[`${kind}Name`] }));
  const change = (verb) => (name) => callIam(`${verb}${kind}Policy`, { PolicyArn, [`${kind}Name`]: name });
  return html`
    <${AttachmentList} title=${`${kind}s with this policy`} invite=${`Attach to a ${kind.toLowerCase()}`} action="Attach" mayChange=${mayChange}
      load=${async () => names(await listAllIam("ListEntitiesForPolicy", `Policy${kind}s`, { PolicyArn, EntityFilter: kind }))}
      offered=${async () => names(await listAllIam(`List${kind}s`, `${kind}s`))} add=${change("Attach")} remove=${change("Detach")}
      describeRemoval=${(name) => `The policy ${policy.PolicyName} will no longer apply to ${name}.`} />
  `;
}

function Policy({ policy, mayChange }) {
  const isEditable = mayChange && !policy.Arn.includes(":aws:policy/");
  const save = (draft) => saveDocument(policy.Arn, draft.get("policy"));
  return html`
    <${Dialog} side title=${policy.PolicyName} onClose=${showAll}>
      ${policy.Description && html`<p class="muted">${policy.Description}</p>`}
      <section>
        <${Form} load=${() => readDocument(policy.Arn)} onSubmit=${save} fieldOf="policy" notice="The policy is saved and in effect.">
          ${(text) => (isEditable ? html`<${PolicyEditor} initial=${text} mayCheck />` : html`<pre class="code" tabindex="0">${text}</pre>`)}
        <//>
      </section>
      ${["User", "Group", "Role"].map((kind) => html`<${AttachedEntities} policy=${policy} kind=${kind} mayChange=${mayChange} />`)}
      ${isEditable && html`<footer><button class="danger" onClick=${() => deletePolicy(policy)}><${Icon} name="trash" /> Delete the policy</button></footer>`}
    <//>
  `;
}

export function Policies({ route, session }) {
  const mayChange = hasPermission(session, "ManageUsers");
  const users = useLoaded(loadUserNames, []);
  const policies = useCurrent(() => listAllIam("ListPolicies", "Policies"));
  const open = policies.data?.find(({ Arn }) => Arn === route.query.show);
  return html`
    <main>
      <header class="title"><h1>Policies</h1>${mayChange && html`<button onClick=${addPolicy}><${Icon} name="plus" /> New policy</button>`}</header>
      <section class="card">
        <h2>Policy simulator</h2>
        <p class="muted">Check whether a request would be allowed, and which policy decides it.</p>
        <${PolicySimulator} users=${users.data ?? []} />
      </section>
      <section class="card">
        <h2>Policies for users</h2>
        <${WhenLoaded} loaded=${policies}>${(found) => html`
          <ul class="links">${found.map((policy) => html`
            <li key=${policy.Arn}><a href=${routeUrl(["policies"], { show: policy.Arn })}><${Icon} name="policy" /> <span>${policy.PolicyName}</span></a>
              ${policy.Arn.includes(":aws:policy/") ? html`<${Badge}>built in<//>` : Number(policy.AttachmentCount) > 0 && html`<${Badge} kind="good">in use<//>`}</li>
          `)}</ul>
        `}<//>
      </section>
      ${open && html`<${Policy} key=${open.Arn} policy=${open} mayChange=${mayChange} />`}
    </main>
  `;
}
