// Gives a person one folder: it adds a permission to a user, or creates a user who has only that permission.

import { html } from "../../vendor/preact.js";
import { callApi } from "../../parts/api.js";
import { SecretDialog, openDialog, openForm } from "../../parts/dialog.js";
import { CopyField, WhenLoaded, useCurrent } from "../../parts/fields.js";
import { FieldError } from "../../parts/form.js";
import { Field, Radios } from "../../parts/inputs.js";
import { notify } from "../../parts/notices.js";
import { routeUrl } from "../../parts/route.js";
import { loadUsers } from "../users.js";

const LEVELS = [["read,list", "Read and download"], ["read,write,delete,list", "Also upload, rename and delete"]];

const hasOwnAccount = (user) => user.arn.endsWith(":root");

// Returns the new user with its key, or nothing if the user existed.
async function grant(place, form) {
  const name = form.get("name").trim();
  const given = { buckets: [place], rights: form.get("level").split(",") };
  const user = (await loadUsers()).find((one) => one.name === name);
  if (!user) return callApi("POST", "/operator/users", { name, grants: [given] });
  if (hasOwnAccount(user)) throw new FieldError("name", `${name} has a separate account with its own buckets. Enter another name to create a user for this folder.`);
  const kept = user.grants.map((one) => ({ ...one, buckets: one.buckets.filter((each) => each !== place) })).filter(({ buckets }) => buckets.length);
  await callApi("PUT", `/operator/users/${encodeURIComponent(name)}`, { grants: [...kept, given], partial_name: true });
  notify(`${name} can now use ${place}.`);
  return undefined;
}

function showSignIn(made, bucket, folder) {
  const children = html`
    <p>Send these to ${made.name}.</p>
    <${CopyField} label="Address" text=${location.origin + location.pathname + routeUrl(["buckets", bucket, folder])} />
    <${CopyField} label="Access key" text=${made.access_key} />
    <${CopyField} label="Secret key" text=${made.secret_key} />
    <p class="muted">The secret key is shown only once.</p>
  `;
  openDialog(SecretDialog, { title: "The new access key", children });
}

// Lists the users who were given exactly this folder, with a button that adds one.
export function FolderAccess({ bucket, folder }) {
  const place = folder ? `${bucket}/${folder}` : bucket;
  const users = useCurrent(loadUsers);
  const open = () => openForm({
    title: `Give access to ${place}`,
    action: "Give access",
    fieldOf: "name",
    onSubmit: (form) => grant(place, form),
    onDone: (made) => made && showSignIn(made, bucket, folder),
    fields: html`
      <${Field} label="User name" name="name" required maxlength="64" list="user-names" autocomplete="off" hint="For a new name, Trilith creates a user who has only this folder." />
      <datalist id="user-names">${users.data?.filter((user) => !hasOwnAccount(user)).map(({ name }) => html`<option key=${name} value=${name} />`)}</datalist>
      <${Radios} legend="The person can" name="level" value=${LEVELS[1][0]} options=${LEVELS} />
    `,
  });
  return html`
    <section>
      <h3>People</h3>
      <${WhenLoaded} loaded=${users}>${(all) => html`
        <ul class="versions">${all.flatMap(({ name, grants }) => grants.filter(({ buckets }) => buckets.includes(place)).map((one) => html`
          <li><span><a href=${routeUrl(["users"], { show: name })}>${name}</a><small>${one.rights.join(", ")}</small></span></li>
        `))}</ul>
        <button class="secondary" onClick=${open}>Give a person access</button>
      `}<//>
    </section>
  `;
}
