// The policies that belong to one user, group or role, such as the one that `trilith group add --bucket` writes.

import { html } from "../../vendor/preact.js";
import { callIam, listAllIam } from "../../parts/api.js";
import { openConfirm, openForm } from "../../parts/dialog.js";
import { WhenLoaded, useCurrent } from "../../parts/fields.js";
import { PolicyEditor, Statements, formatIamPolicy } from "../../parts/policy_editor.js";
import { summarizePolicy } from "../../parts/policy_summary.js";
import { ItemRow } from "../../parts/rows.js";

const HOLDERS = { User: "The user", Group: "Members", Role: "The role" };

// `kind` is User, Group or Role. The policy with the name `except` is left out, because the page shows it elsewhere.
export function InlinePolicies({ kind, name, except, mayChange }) {
  const call = (verb, PolicyName, more) => callIam(`${verb}${kind}Policy`, { [`${kind}Name`]: name, PolicyName, ...more });
  const read = async (policy) => formatIamPolicy((await call("Get", policy)).PolicyDocument);
  const found = useCurrent(async () => {
    const names = await listAllIam(`List${kind}Policies`, "PolicyNames", { [`${kind}Name`]: name });
    return Promise.all(names.filter((policy) => policy !== except).map(async (policy) => [policy, await read(policy)]));
  }, [name, except]);
  const change = (policy) => openForm({
    title: `The policy ${policy}`,
    wide: true,
    load: () => read(policy),
    fields: (text) => html`<${PolicyEditor} initial=${text} mayCheck />`,
    onSubmit: (draft) => call("Put", policy, { PolicyDocument: draft.get("policy") }),
    fieldOf: "policy",
  });
  const remove = (policy) => openConfirm({
    title: "Remove the policy", action: "Remove", text: `The policy ${policy} of ${name} will be deleted.`, onSubmit: () => call("Delete", policy),
  });
  return (found.error || found.data?.length > 0) && html`
    <section>
      <h3>Inline policies</h3>
      <${WhenLoaded} loaded=${found}>${(policies) => policies.map(([policy, text]) => html`
        <${ItemRow} name=${`the policy ${policy}`} mayChange=${mayChange} onChange=${() => change(policy)} onRemove=${() => remove(policy)}><strong>${policy}</strong><//>
        <${Statements} summaries=${summarizePolicy(text, HOLDERS[kind])} />
      `)}<//>
    </section>
  `;
}
