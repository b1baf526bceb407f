// The policies of a user, group or role, the groups of a user, and the members of a group.

import { html } from "../../vendor/preact.js";
import { callIam, listAllIam } from "../../parts/api.js";
import { AttachmentList } from "./attachment_list.js";

// Returns a function that loads an IAM list for `AttachmentList`. A custom policy can have the same name as a built-in
// policy, so entries with duplicate names show their ARNs instead.
const iamListLoader = (action, field, name, parameters, id = name) => async () => {
  const found = await listAllIam(action, field, parameters);
  const names = found.map((each) => each[name].toLowerCase());
  const isUnique = (text) => names.indexOf(text) === names.lastIndexOf(text);
  return found.map((each, index) => ({ id: each[id], name: isUnique(names[index]) ? each[name] : each[id] }));
};

// The policies attached to an IAM entity. `kind` is User, Group or Role.
export function Policies({ kind, name, ...rest }) {
  const holder = { [`${kind}Name`]: name };
  const change = (verb) => (PolicyArn) => callIam(`${verb}${kind}Policy`, { ...holder, PolicyArn });
  return html`
    <${AttachmentList} title="Policies" invite="Attach a policy" action="Attach" add=${change("Attach")} remove=${change("Detach")} ...${rest}
      describeRemoval=${(policy) => `The policy ${policy} will no longer apply to ${name}.`}
      load=${iamListLoader(`ListAttached${kind}Policies`, "AttachedPolicies", "PolicyName", holder, "PolicyArn")}
      offered=${iamListLoader("ListPolicies", "Policies", "PolicyName", {}, "Arn")} />
  `;
}

const describeLeaving = (user, group) => `The policies of the group ${group} will no longer apply to ${user}.`;

export function Groups({ user: UserName, ...rest }) {
  const change = (action) => (GroupName) => callIam(action, { GroupName, UserName });
  return html`
    <${AttachmentList} title="Groups" invite="Add to a group" add=${change("AddUserToGroup")} remove=${change("RemoveUserFromGroup")} ...${rest}
      describeRemoval=${(group) => describeLeaving(UserName, group)}
      load=${iamListLoader("ListGroupsForUser", "Groups", "GroupName", { UserName })} offered=${iamListLoader("ListGroups", "Groups", "GroupName")} />
  `;
}

export function Members({ group: GroupName, ...rest }) {
  const change = (action) => (UserName) => callIam(action, { GroupName, UserName });
  return html`
    <${AttachmentList} title="Members" invite="Add a user" add=${change("AddUserToGroup")} remove=${change("RemoveUserFromGroup")} ...${rest}
      describeRemoval=${(user) => describeLeaving(user, GroupName)}
      load=${iamListLoader("GetGroup", "Users", "UserName", { GroupName })} offered=${iamListLoader("ListUsers", "Users", "UserName")} />
  `;
}
