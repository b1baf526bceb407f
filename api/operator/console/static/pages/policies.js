// The Policies page: managed policies for users, and a simulator that explains whether a request is allowed.

import { html, useState } from "../vendor/preact.js";
import { asArray, callIam, hasPermission, listAllIam } from "../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../parts/dialog.js";
import { Badge, WhenLoaded, useLoaded } from "../parts/fields.js";
import { Icon } from "../parts/icons.js";
import { notify, notifyError } from "../parts/notices.js";
import { PolicyEditor, PolicySimulator, loadUserNames } from "../parts/policy_editor.js";
import { navigate, routeUrl } from "../parts/route.js";
import { AttachmentList } from "./access/attachment_list.js";

const VERSIONS_MAX = 5;

const EXAMPLE = JSON.stringify({
  Version: "2012-10-17",
  Statement: [{ Effect: "Allow", Action: ["s3:GetObject", "s3:ListBucket"], Resource: ["arn:aws:s3:::photos", "arn:aws:s3:::photos/*"] }],
}, null, 2);

async function readDocument({ Arn: PolicyArn, DefaultVersionId: VersionId }) {
  const { PolicyVersion } = await callIam("GetPolicyVersion", { PolicyArn, VersionId });
  return JSON.stringify(JSON.parse(decodeURIComponent(PolicyVersion.Document)), null, 2);
}

// Saves a document as the policy's default version. IAM keeps at most five versions, so the oldest non-default version
// is deleted if necessary.
async function saveDocument(PolicyArn, PolicyDocument) {
  const versions = asArray((await callIam("ListPolicyVersions", { PolicyArn })).Versions);
  if (versions.length >= VERSIONS_MAX) {
    const oldest = versions.filter(({ IsDefaultVersion }) => IsDefaultVersion !== "true").at(-1);
    await callIam("DeletePolicyVersion", { PolicyArn, VersionId: oldest.VersionId });
  }
  await callIam("CreatePolicyVersion", { PolicyArn, PolicyDocument, SetAsDefault: "true" });
}

// Lists the users, groups or roles that a policy is attached to, with a drop-down to attach it to more.
function AttachedEntities({ policy, kind, mayChange }) {
  const PolicyArn = policy.Arn;
  const names = (found) => found.map((each) => ({ id: each[`${kind}Name`], name: each[`${kind}Name`] }));
  const change = (verb) => (name) => callIam(`${verb}${kind}Policy`, { PolicyArn, [`${kind}Name`]: name });
  return html`
    <${AttachmentList} title=${`${kind}s with this policy`} invite=${`Attach to a ${kind.toLowerCase()}`} mayChange=${mayChange}
      load=${async () => names(await listAllIam("ListEntitiesForPolicy", `Policy${kind}s`, { PolicyArn, EntityFilter: kind }))}
      offered=${async () => names(await listAllIam(`List${kind}s`, `${kind}s`))} add=${change("Attach")} remove=${change("Detach")} />
  `;
}

function Policy({ policy, mayChange, onChange, onClose }) {
  const isEditable = mayChange && !policy.Arn.includes(":aws:policy/");
  const saved = useLoaded(() => readDocument(policy), [policy.Arn, policy.DefaultVersionId]);
  const [text, setText] = useState(null);
  const [isConfirmingDelete, setConfirmingDelete] = useState(false);
  const value = text ?? saved.data;
  async function save() {
    try {
      await saveDocument(policy.Arn, value);
      notify("The policy is saved and in effect.");
      setText(null);
      onChange();
    } catch (error) {
      notifyError(error);
    }
  }
  const remove = async () => {
    await callIam("DeletePolicy", { PolicyArn: policy.Arn });
    onChange();
    onClose();
  };
  return html`
    <${Dialog} side title=${policy.PolicyName} onClose=${onClose}>
      ${policy.Description && html`<p class="muted">${policy.Description}</p>`}
      <${WhenLoaded} loaded=${saved}>${() => (isEditable ? html`
        <${PolicyEditor} name="policy" value=${value} onInput=${setText} mayCheck />
        <div class="actions">
          <button disabled=${value === saved.data} onClick=${save}>Save</button>
          <button class="secondary" onClick=${() => setConfirmingDelete(true)}><${Icon} name="trash" /> Delete</button>
        </div>
      ` : html`<pre class="code" tabindex="0">${value}</pre>`)}<//>
      ${["User", "Group", "Role"].map((kind) => html`<${AttachedEntities} policy=${policy} kind=${kind} mayChange=${mayChange} />`)}
      ${isConfirmingDelete && html`<${Confirm} title="Delete the policy" action="Delete" onSubmit=${remove} onClose=${() => setConfirmingDelete(false)}><strong>${policy.PolicyName}</strong> will be deleted.<//>`}
    <//>
  `;
}

export function Policies({ route, session }) {
  const mayChange = hasPermission(session, "ManageUsers");
  const users = useLoaded(loadUserNames, []);
  const policies = useLoaded(() => listAllIam("ListPolicies", "Policies"), []);
  const [draft, setDraft] = useState(null);
  const open = policies.data?.find(({ Arn }) => Arn === route.query.show);
  async function add(form) {
    await callIam("CreatePolicy", { PolicyName: form.get("name").trim(), PolicyDocument: draft });
    notify("The policy was created. Attach it to users, groups or roles.");
    policies.reload();
  }
  return html`
    <main>
      <header class="title"><h1>Policies</h1>${mayChange && html`<button onClick=${() => setDraft(EXAMPLE)}><${Icon} name="plus" /> New policy</button>`}</header>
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
      ${draft !== null && html`
        <${FormDialog} wide title="New policy" action="Create" onSubmit=${add} onClose=${() => setDraft(null)}>
          <label>Name<input name="name" required maxlength="128" pattern="[A-Za-z0-9+=,.@_\\-]+" title="Letters, digits and + = , . @ _ -" autocapitalize="off" spellcheck="false" autofocus /></label>
          <${PolicyEditor} name="document" value=${draft} onInput=${setDraft} mayCheck />
        <//>
      `}
      ${open && html`<${Policy} key=${open.Arn} policy=${open} mayChange=${mayChange} onChange=${policies.reload} onClose=${() => navigate(["policies"])} />`}
    </main>
  `;
}
