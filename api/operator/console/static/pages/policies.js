// Policies for users, and the answer to who may do what and why.

import { html, useState } from "../vendor/preact.js";
import { all, iam, listed, may } from "../parts/api.js";
import { Confirm, Dialog, FormDialog } from "../parts/dialog.js";
import { Badge, Waiting, useLoaded } from "../parts/fields.js";
import { Icon } from "../parts/icons.js";
import { failed, notify } from "../parts/notices.js";
import { PolicyEditor, Trial, userNames } from "../parts/policy_editor.js";
import { go, to } from "../parts/route.js";
import { Chosen } from "./access/chosen.js";

const VERSIONS_MAX = 5;

const EXAMPLE = JSON.stringify({
  Version: "2012-10-17",
  Statement: [{ Effect: "Allow", Action: ["s3:GetObject", "s3:ListBucket"], Resource: ["arn:aws:s3:::photos", "arn:aws:s3:::photos/*"] }],
}, null, 2);

async function readDocument({ Arn: PolicyArn, DefaultVersionId: VersionId }) {
  const { PolicyVersion } = await iam("GetPolicyVersion", { PolicyArn, VersionId });
  return JSON.stringify(JSON.parse(decodeURIComponent(PolicyVersion.Document)), null, 2);
}

// Save a document as the version that counts. IAM keeps five: the oldest of the others makes room.
async function saveDocument(PolicyArn, PolicyDocument) {
  const versions = listed((await iam("ListPolicyVersions", { PolicyArn })).Versions);
  if (versions.length >= VERSIONS_MAX) {
    const oldest = versions.filter(({ IsDefaultVersion }) => IsDefaultVersion !== "true").at(-1);
    await iam("DeletePolicyVersion", { PolicyArn, VersionId: oldest.VersionId });
  }
  await iam("CreatePolicyVersion", { PolicyArn, PolicyDocument, SetAsDefault: "true" });
}

// Who has a policy, with a field to give it to others.
function Holders({ policy, kind, mayChange }) {
  const PolicyArn = policy.Arn;
  const names = (found) => found.map((each) => ({ id: each[`${kind}Name`], name: each[`${kind}Name`] }));
  const change = (verb) => (name) => iam(`${verb}${kind}Policy`, { PolicyArn, [`${kind}Name`]: name });
  return html`
    <${Chosen} title=${`${kind}s with this policy`} invite=${`Give it to a ${kind.toLowerCase()}`} mayChange=${mayChange}
      load=${async () => names(await all("ListEntitiesForPolicy", `Policy${kind}s`, { PolicyArn, EntityFilter: kind }))}
      offered=${async () => names(await all(`List${kind}s`, `${kind}s`))} add=${change("Attach")} remove=${change("Detach")} />
  `;
}

function Policy({ policy, mayChange, onChange, onClose }) {
  const isOwn = mayChange && !policy.Arn.includes(":aws:policy/");
  const saved = useLoaded(() => readDocument(policy), [policy.Arn, policy.DefaultVersionId]);
  const [text, setText] = useState(null);
  const [isEnding, setEnding] = useState(false);
  const value = text ?? saved.data;
  async function save() {
    try {
      await saveDocument(policy.Arn, value);
      notify("The policy is saved, and counts from now on.");
      setText(null);
      onChange();
    } catch (error) {
      failed(error);
    }
  }
  const remove = async () => {
    await iam("DeletePolicy", { PolicyArn: policy.Arn });
    onChange();
    onClose();
  };
  return html`
    <${Dialog} side title=${policy.PolicyName} onClose=${onClose}>
      ${policy.Description && html`<p class="soft">${policy.Description}</p>`}
      <${Waiting} loaded=${saved}>${() => (isOwn ? html`
        <${PolicyEditor} name="policy" value=${value} onInput=${setText} mayCheck />
        <div class="actions">
          <button disabled=${value === saved.data} onClick=${save}>Save</button>
          <button class="secondary" onClick=${() => setEnding(true)}><${Icon} name="trash" /> Delete</button>
        </div>
      ` : html`<pre class="code" tabindex="0">${value}</pre>`)}<//>
      ${["User", "Group", "Role"].map((kind) => html`<${Holders} policy=${policy} kind=${kind} mayChange=${mayChange} />`)}
      ${isEnding && html`<${Confirm} title="Delete the policy" action="Delete" onSubmit=${remove} onClose=${() => setEnding(false)}><strong>${policy.PolicyName}</strong> will be gone.<//>`}
    <//>
  `;
}

export function Policies({ route, session }) {
  const mayChange = may(session, "ManageUsers");
  const users = useLoaded(userNames, []);
  const policies = useLoaded(() => all("ListPolicies", "Policies"), []);
  const [draft, setDraft] = useState(null);
  const open = policies.data?.find(({ Arn }) => Arn === route.query.show);
  async function add(form) {
    await iam("CreatePolicy", { PolicyName: form.get("name").trim(), PolicyDocument: draft });
    notify("The policy is created. Now give it to users.");
    policies.reload();
  }
  return html`
    <main>
      <header class="title"><h1>Policies</h1>${mayChange && html`<button onClick=${() => setDraft(EXAMPLE)}><${Icon} name="plus" /> New policy</button>`}</header>
      <section class="card">
        <h2>Who may do what?</h2>
        <p class="soft">Ask before somebody has to. The answer names the policy that decides.</p>
        <${Trial} users=${users.data ?? []} />
      </section>
      <section class="card">
        <h2>Policies for users</h2>
        <${Waiting} loaded=${policies}>${(found) => html`
          <ul class="links">${found.map((policy) => html`
            <li key=${policy.Arn}><a href=${to(["policies"], { show: policy.Arn })}><${Icon} name="policy" /> <span>${policy.PolicyName}</span></a>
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
      ${open && html`<${Policy} key=${open.Arn} policy=${open} mayChange=${mayChange} onChange=${policies.reload} onClose=${() => go(["policies"])} />`}
    </main>
  `;
}
