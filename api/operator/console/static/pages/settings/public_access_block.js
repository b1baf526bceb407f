// The settings that prevent accidental public access: S3 Block Public Access, and whether ACLs are enabled.

import { html, useState } from "../../vendor/preact.js";
import { callApi, defaultIfNotFound, s3Path } from "../../parts/api.js";
import { FormDialog } from "../../parts/dialog.js";
import { Section, WhenLoaded, useLoaded } from "../../parts/fields.js";
import { notify } from "../../parts/notices.js";

const BLOCKS = [
  ["BlockPublicPolicy", "Refuse new public policies"],
  ["RestrictPublicBuckets", "Ignore an existing public policy"],
  ["BlockPublicAcls", "Refuse new public ACLs"],
  ["IgnorePublicAcls", "Ignore existing public ACLs"],
];

const OWNERSHIPS = [
  ["BucketOwnerEnforced", "Off", "Policies alone decide, and the bucket's owner owns all objects"],
  ["BucketOwnerPreferred", "On, and the bucket's owner is preferred", "The bucket's owner owns the objects that are uploaded with bucket-owner-full-control"],
  ["ObjectWriter", "On", "The uploader owns each object"],
];

function describeSettings({ block, ownership }) {
  const hasAcls = ownership !== "BucketOwnerEnforced";
  const policy = block.RestrictPublicBuckets ? "A policy cannot make the bucket public." : block.BlockPublicPolicy ? "New public policies are refused." : "A policy can make the bucket public.";
  const acls = block.IgnorePublicAcls ? "ACLs are on, but cannot make anything public." : block.BlockPublicAcls ? "ACLs are on, but new public ones are refused." : "ACLs are on, and can make objects public.";
  return `${policy} ${hasAcls ? acls : "ACLs are off."}`;
}

export function PublicAccessBlock({ bucket, onChange }) {
  const [blockPath, ownerPath] = ["publicAccessBlock", "ownershipControls"].map((part) => s3Path(bucket, "", part));
  const [isEditing, setEditing] = useState(false);
  const found = useLoaded(async (signal) => {
    const [flags, owner] = await Promise.all([blockPath, ownerPath].map((path) => callApi("GET", path, undefined, { signal }).catch(defaultIfNotFound({}))));
    return { block: Object.fromEntries(BLOCKS.map(([name]) => [name, flags[name] === "true"])), ownership: owner.Rule?.ObjectOwnership ?? "ObjectWriter" };
  }, [bucket]);
  async function save(form) {
    try {
      await callApi("PUT", blockPath, Object.fromEntries(BLOCKS.map(([name]) => [name, form.has(name)])));
      if (form.get("ownership") !== found.data.ownership) await callApi("PUT", ownerPath, { Rule: { ObjectOwnership: form.get("ownership") } });
      notify("The public access settings are saved.");
    } finally {
      found.reload();
      onChange();
    }
  }
  return html`
    <${Section} title="Block public access">
      <${WhenLoaded} loaded=${found}>${(current) => html`
        <div class="inline"><span>${describeSettings(current)}</span><button class="secondary" onClick=${() => setEditing(true)}>Change the public access settings</button></div>
        ${isEditing && html`
          <${FormDialog} title="Block public access" action="Save" onSubmit=${save} onClose=${() => setEditing(false)}>
            ${BLOCKS.map(([name, text]) => html`<label><input type="checkbox" role="switch" name=${name} defaultChecked=${current.block[name]} /> ${text}</label>`)}
            <fieldset class="options">
              <legend>Access control lists (ACLs)</legend>
              ${OWNERSHIPS.map(([value, name, text]) => html`
                <label><input type="radio" name="ownership" value=${value} defaultChecked=${value === current.ownership} /><span><strong>${name}</strong><small>${text}</small></span></label>
              `)}
            </fieldset>
          <//>
        `}
      `}<//>
    <//>
  `;
}
