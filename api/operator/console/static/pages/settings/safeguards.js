// What keeps a bucket from becoming public by mistake: S3's public access block, and whether ACLs have an effect.

import { html, useState } from "../../vendor/preact.js";
import { call, orNone, s3Path } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, Waiting, useLoaded } from "../../parts/fields.js";
import { notify } from "../../parts/notices.js";

const BLOCKS = [
  ["BlockPublicPolicy", "Refuse new public policies"],
  ["RestrictPublicBuckets", "Ignore a public policy that exists"],
  ["BlockPublicAcls", "Refuse new public ACLs"],
  ["IgnorePublicAcls", "Ignore public ACLs that exist"],
];

const OWNERSHIPS = [
  ["BucketOwnerEnforced", "Off", "Policies alone decide, and the bucket's owner owns all objects"],
  ["BucketOwnerPreferred", "On, and the bucket's owner is preferred", "That owner gets the objects that are stored with bucket-owner-full-control"],
  ["ObjectWriter", "On", "Whoever stores an object owns it"],
];

function inWords({ block, ownership }) {
  const hasAcls = ownership !== "BucketOwnerEnforced";
  const policy = block.RestrictPublicBuckets ? "A policy cannot make it public." : block.BlockPublicPolicy ? "New public policies are refused." : "A policy can make it public.";
  const acls = block.IgnorePublicAcls ? "ACLs are on, but cannot make anything public." : block.BlockPublicAcls ? "ACLs are on, but new public ones are refused." : "ACLs are on, and can make objects public.";
  return `${policy} ${hasAcls ? acls : "ACLs are off."}`;
}

export function Safeguards({ bucket, onChange }) {
  const [blockPath, ownerPath] = ["publicAccessBlock", "ownershipControls"].map((part) => s3Path(bucket, "", part));
  const [isEditing, setEditing] = useState(false);
  const found = useLoaded(async (signal) => {
    const [flags, owner] = await Promise.all([blockPath, ownerPath].map((path) => call("GET", path, undefined, { signal }).catch(orNone({}))));
    return { block: Object.fromEntries(BLOCKS.map(([name]) => [name, flags[name] === "true"])), ownership: owner.Rule?.ObjectOwnership ?? "ObjectWriter" };
  }, [bucket]);
  async function save(form) {
    try {
      await call("PUT", blockPath, Object.fromEntries(BLOCKS.map(([name]) => [name, form.has(name)])));
      if (form.get("ownership") !== found.data.ownership) await call("PUT", ownerPath, { Rule: { ObjectOwnership: form.get("ownership") } });
      notify("The safeguards are saved.");
    } finally {
      found.reload();
      onChange();
    }
  }
  return html`
    <${Section} title="Block public access">
      <${Waiting} loaded=${found}>${(present) => html`
        <div class="inline"><span>${inWords(present)}</span><button class="secondary" onClick=${() => setEditing(true)}>Change the safeguards</button></div>
        ${isEditing && html`
          <${FormDialog} title="Block public access" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
            ${BLOCKS.map(([name, text]) => html`<label><input type="checkbox" role="switch" name=${name} defaultChecked=${present.block[name]} /> ${text}</label>`)}
            <fieldset class="options">
              <legend>Access control lists (ACLs)</legend>
              ${OWNERSHIPS.map(([value, name, text]) => html`
                <label><input type="radio" name="ownership" value=${value} defaultChecked=${value === present.ownership} /><span><strong>${name}</strong><small>${text}</small></span></label>
              `)}
            </fieldset>
          <//>
        `}
      `}<//>
    <//>
  `;
}
