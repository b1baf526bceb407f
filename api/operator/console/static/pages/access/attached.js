// The policies of a user, group or role, the groups of a user, and the members of a group.

import { html } from "../../vendor/preact.js";
import { all, iam } from "../../parts/api.js";
import { Chosen } from "./chosen.js";

// A function that loads a list of IAM for `Chosen`. A policy of the account can have the name of a built-in one, and must
// not be taken for it, so both show their ARNs.
const items = (action, field, name, parameters, id = name) => async () => {
  const found = await all(action, field, parameters);
  const names = found.map((each) => each[name].toLowerCase());
  const isAlone = (text) => names.indexOf(text) === names.lastIndexOf(text);
  return found.map((each, index) => ({ id: each[id], name: isAlone(names[index]) ? each[name] : each[id] }));
};

// `kind`: User, Group or Role.
export function Policies({ kind, name, ...rest }) {
  const holder = { [`${kind}Name`]: name };
  const change = (verb) => (PolicyArn) => iam(`${verb}${kind}Policy`, { ...holder, PolicyArn });
  return html`
    <${Chosen} title="Policies" invite="Attach a policy" add=${change("Attach")} remove=${change("Detach")} ...${rest}
      load=${items(`ListAttached${kind}Policies`, "AttachedPolicies", "PolicyName", holder, "PolicyArn")}
      offered=${items("ListPolicies", "Policies", "PolicyName", {}, "Arn")} />
  `;
}

export function Groups({ user: UserName, ...rest }) {
  const change = (action) => (GroupName) => iam(action, { GroupName, UserName });
  return html`
    <${Chosen} title="Groups" invite="Add to a group" add=${change("AddUserToGroup")} remove=${change("RemoveUserFromGroup")} ...${rest}
      load=${items("ListGroupsForUser", "Groups", "GroupName", { UserName })} offered=${items("ListGroups", "Groups", "GroupName")} />
  `;
}

export function Members({ group: GroupName, ...rest }) {
  const change = (action) => (UserName) => iam(action, { GroupName, UserName });
  return html`
    <${Chosen} title="Members" invite="Add a user" add=${change("AddUserToGroup")} remove=${change("RemoveUserFromGroup")} ...${rest}
      load=${items("GetGroup", "Users", "UserName", { GroupName })} offered=${items("ListUsers", "Users", "UserName")} />
  `;
}
