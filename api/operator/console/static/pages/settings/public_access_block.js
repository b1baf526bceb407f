// The settings that prevent accidental public access: S3 Block Public Access, and whether ACLs are enabled.

import { html } from "../../vendor/preact.js";
import { callApi, defaultIfNotFound, getter, s3Path } from "../../parts/api.js";
import { Radios, Switch } from "../../parts/inputs.js";
import { SettingRow } from "../../parts/rows.js";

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

export function PublicAccessBlock({ bucket, mayChange }) {
  const [blockPath, ownerPath] = ["publicAccessBlock", "ownershipControls"].map((part) => s3Path(bucket, "", part));
  async function load(signal) {
    const [flags, owner] = await Promise.all([blockPath, ownerPath].map((path) => getter(path)(signal).catch(defaultIfNotFound({}))));
    return { block: Object.fromEntries(BLOCKS.map(([name]) => [name, flags[name] === "true"])), ownership: owner.Rule?.ObjectOwnership ?? "ObjectWriter" };
  }
  const form = {
    title: "Block public access",
    fields: ({ block, ownership }) => html`
      ${BLOCKS.map(([name, text]) => html`<${Switch} name=${name} checked=${block[name]}>${text}<//>`)}
      <${Radios} legend="Access control lists (ACLs)" name="ownership" value=${ownership} options=${OWNERSHIPS} />
    `,
    async onSubmit(draft, { ownership }) { // the ownership goes first, because the server may refuse it
      if (draft.get("ownership") !== ownership) await callApi("PUT", ownerPath, { Rule: { ObjectOwnership: draft.get("ownership") } });
      await callApi("PUT", blockPath, Object.fromEntries(BLOCKS.map(([name]) => [name, draft.has(name)])));
    },
    fieldOf: { InvalidBucketAclWithObjectOwnership: "ownership" },
    notice: "The public access settings are saved.",
  };
  return html`<${SettingRow} load=${load} label="Change the public access settings" form=${mayChange && form}>${describeSettings}<//>`;
}
