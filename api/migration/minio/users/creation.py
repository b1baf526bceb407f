"""Creates MinIO's users in this cluster, in the same form as `mc admin` would create them.

The users become IAM users in the account of the root key. That account also owns the buckets that the root key imports,
just as all buckets in MinIO belong to one account. Each step can be repeated, and access keys are created last. A name
that this cluster already uses for a different user, group or policy is skipped, because its permissions would go to the
wrong users. What somebody has removed in this cluster is not created again (`Removals`).
"""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from urllib.parse import quote, unquote

from api.client.s3 import S3Client, call_iam, guess_root_element
from api.core.access.external import external_name_from_iam_path
from api.core.access.permissions import DISABLED, DISABLED_GROUP, DISABLING_POLICY
from api.core.access.policies.document import parse
from api.core.access.policies.minio import ADMINISTRATOR_POLICY_ARN, ROOT_KEYS_PATH
from api.migration.minio.users.external import ExternalIdentityPlaceholder
from api.migration.minio.users.plan import PlannedKey, UserPlan
from api.migration.minio.users.removals import Removals
from api.protocols.s3.protocol import xml
from cluster.errors import Refused, suppress_refused
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings

_BUILT_IN_ARN_PREFIX = "arn:aws:iam::aws:policy/"
_LEGACY_DENY_ALL_POLICY = "AWSDenyAll"  # earlier releases attached this policy to a disabled group
_DENY_ALL_PLACEHOLDER = (
    '{"Version":"2012-10-17","Statement":[{"Sid":"NotImported","Effect":"Deny","Action":"*","Resource":"*"}]}'
)
_FORM_HEADERS = {"content-type": "application/x-www-form-urlencoded"}


class UserImporter:
    """Creates the users, groups, policies and keys of a plan. Items that this cluster rejects are recorded in the plan
    as not imported (`losses`)."""

    def __init__(
        self, plan: UserPlan, access: ConnectionSettings, operator: ConnectionSettings, removals: Removals
    ) -> None:
        self._removals = removals
        self._plan, self._export, self._access = plan, plan.export, access
        self._client, self._operator = S3Client(access, service="iam"), HttpClient(operator)
        self._arns = {name: _BUILT_IN_ARN_PREFIX + name for name in plan.built_in}
        self._users: set[str] = set()
        self.created = {"users": 0, "keys": 0, "groups": 0, "policies": 0}
        self.existing: list[str] = []

    def run(self) -> None:
        """Create all policies, users, groups and access keys of the plan.

        Raises Refused (AccessDenied) if the caller lacks the permissions, and Unavailable or OutcomeUnknown if the
        cluster fails.
        """
        plan = self._plan
        with self._client, self._operator:
            account = _fetch_account_id(self._access)
            for name, text in plan.policies.items():
                self._try_create_iam_item(f"policy {name}", partial(self._create_policy, name, text, account))
            for name in plan.policies_needing_placeholder:
                self._create_deny_all_placeholder(name, account)
            for name in plan.users:
                if not self._try_create_iam_item(f"user {name}", partial(self._create_user, name)):
                    plan.keys.pop(name, None)
                    plan.withhold_access_keys([name], "was not imported")
            for name, group in self._export.groups.items():
                if not self._try_create_iam_item(f"group {name}", partial(self._create_group, name)):
                    self._plan.record_missing_membership(name, group.members or ())
            self._create_external_identities()
            for name, key in plan.keys.items():
                self._try_create_iam_item(f"key {name}", partial(self._create_access_key, name, key))
        plan.losses |= self._removals.removed_links

    def _try_create_iam_item(self, what: str, create: Callable[[], object]) -> bool:
        with self._plan.record_refusal_as_loss(what):
            create()
        return what not in self._plan.losses

    def _call_iam_action(self, action: str, **parameters: str) -> xml.Node:
        return call_iam(self._client, action, **parameters).find(f"{action}Result") or xml.Node("")

    def _create_entity(self, kind: str, name: str, **parameters: str) -> None:
        """Create a `User`, `Group` or `Policy`. Raises Refused (DeletedHere) if somebody has removed it."""
        create = partial(self._call_iam_action, f"Create{kind}", **{f"{kind}Name": name}, **parameters)
        self._removals.create(f"{kind.lower()} {name}", create)
        self.created["policies" if kind == "Policy" else f"{kind.lower()}s"] += 1

    def _record_existing(self, item: str, shown: str = "") -> None:
        self._removals.confirm(item)
        self.existing.append(shown or item)

    def _create_policy(self, name: str, text: str, account: str) -> None:
        arn = f"arn:aws:iam::{account}:policy/{name}"
        if (found := self._find_iam_entity("Policy", name, PolicyArn=arn)) is None:
            self._create_entity("Policy", name, PolicyDocument=text)
        else:
            if (stored := self._fetch_policy_document(found)) == _DENY_ALL_PLACEHOLDER:
                self._call_iam_action("CreatePolicyVersion", PolicyArn=arn, PolicyDocument=text, SetAsDefault="true")
            elif _normalize_policy(stored) != _normalize_policy(text):
                raise Refused("NameTaken", "this cluster already has a different policy with this name")
            self._record_existing(f"policy {name}")
        self._arns[name] = arn

    def _create_deny_all_placeholder(self, name: str, account: str) -> None:
        """Create a deny-all placeholder under the name of a policy that could not be imported. A later import can
        replace it with the real policy."""
        arn, notes = f"arn:aws:iam::{account}:policy/{name}", self._plan.notes
        what = f"tokens of OpenID Connect that name the policy {name}"
        notes[what] = "they get the policies that exist in this cluster, and so may have more permissions than in MinIO"
        with suppress(Refused):  # the policy's name is invalid in this cluster, or conflicts with another policy
            if (found := self._find_iam_entity("Policy", name, PolicyArn=arn)) is None:
                self._call_iam_action("CreatePolicy", PolicyName=name, PolicyDocument=_DENY_ALL_PLACEHOLDER)
            if found is None or self._fetch_policy_document(found) == _DENY_ALL_PLACEHOLDER:
                notes[what] = (
                    "they get no permissions, because a deny-all placeholder was created under that policy's name"
                )

    def _fetch_policy_document(self, policy: xml.Node) -> str:
        which = {"PolicyArn": policy.value("Arn") or "", "VersionId": policy.value("DefaultVersionId") or ""}
        version = xml.required_child(self._call_iam_action("GetPolicyVersion", **which), "PolicyVersion")
        return unquote(version.value("Document") or "")

    def _find_iam_entity(self, kind: str, name: str, **which: str) -> xml.Node | None:
        """Look up a `User`, `Group` or `Policy`, and return None if it does not exist.

        Raises Refused (NameTaken) if the existing name differs in letter case, because MinIO treats such names as
        different.
        """
        with suppress_refused("NoSuchEntity"):
            found = xml.required_child(self._call_iam_action(f"Get{kind}", **which), kind)
            if (stored := found.value(f"{kind}Name")) != name:
                raise Refused(
                    "NameTaken", f"its name differs only in letter case from the existing {kind.lower()} {stored}"
                )
            return found
        return None

    def _ensure_user(self, name: str, path: str) -> bool:
        """Create a user, unless an earlier import has already created it. Return whether the user has the IAM path
        `path`."""
        if (found := self._find_iam_entity("User", name, UserName=name)) is None:
            self._create_entity("User", name, Path=path)
            return True
        keys, has_path = self._list_access_keys(name), found.value("Path") == path
        is_imported = name in keys or keys & self._export.keys.keys()
        expected = ["ClusterAdministrator"] if path == ROOT_KEYS_PATH else self._export.user_policies.get(name, ())
        if not is_imported and (keys or not has_path or self._has_other_policies("User", name, expected)):
            raise Refused("NameTaken", "this cluster already has a different user with this name")
        self._record_existing(f"user {name}")
        return has_path

    def _has_other_policies(self, kind: str, name: str, expected: Sequence[str]) -> bool:
        which = {f"{kind}Name": name}
        inline = xml.required_child(self._call_iam_action(f"List{kind}Policies", **which), "PolicyNames").children
        names = self._list_attached_policies(kind, name) | {policy.text for policy in inline}
        return not names <= {*expected, DISABLED, DISABLED_GROUP, _LEGACY_DENY_ALL_POLICY}

    def _list_attached_policies(self, kind: str, name: str) -> set[str]:
        listed = self._call_iam_action(f"ListAttached{kind}Policies", MaxItems="1000", **{f"{kind}Name": name})
        return {policy.value("PolicyName") or "" for policy in xml.required_child(listed, "AttachedPolicies").children}

    def _list_access_keys(self, user: str) -> set[str]:
        keys = xml.required_child(
            self._call_iam_action("ListAccessKeys", UserName=user, MaxItems="1000"), "AccessKeyMetadata"
        )
        return {key.value("AccessKeyId") or "" for key in keys.children}

    def _create_user(self, name: str) -> None:
        self._ensure_user(name, "/")
        if self._export.users[name].status != "enabled":
            self._call_iam_action("PutUserPolicy", UserName=name, PolicyName=DISABLED, PolicyDocument=DISABLING_POLICY)
        self._users.add(name)
        self._attach_policies("User", name, self._export.user_policies.get(name, ()), [name])

    def _create_group(self, name: str) -> None:
        group = self._export.groups[name]
        if self._find_iam_entity("Group", name, GroupName=name) is None:
            self._create_entity("Group", name)
        elif self._has_other_policies("Group", name, self._export.group_policies.get(name, ())):
            raise Refused("NameTaken", "this cluster already has a group with this name and different policies")
        else:
            self._record_existing(f"group {name}")
        if group.status != "enabled":
            self._call_iam_action(
                "PutGroupPolicy", GroupName=name, PolicyName=DISABLED_GROUP, PolicyDocument=DISABLING_POLICY
            )
        members = [member for member in group.members or () if member in self._users]
        for member in members:
            add = partial(self._add_member, name, member)
            if not self._try_create_iam_item(f"member {member} of group {name}", add):
                self._plan.record_missing_membership(name, [member])
        self._attach_policies("Group", name, self._export.group_policies.get(name, ()), members)

    def _add_member(self, group: str, user: str) -> None:
        def is_member() -> bool:
            listed = self._call_iam_action("ListGroupsForUser", UserName=user, MaxItems="1000")
            return any(one.value("GroupName") == group for one in xml.required_child(listed, "Groups").children)

        add = partial(self._call_iam_action, "AddUserToGroup", GroupName=group, UserName=user)
        self._removals.link(f"member {user} of group {group}", add, is_member)

    def _create_external_identities(self) -> None:
        """Create the local users and groups that represent external identities from LDAP and OpenID Connect.

        Only the LDAP directory knows the members of a group. So if one of these groups cannot be created, all LDAP
        users are treated as lacking its policies.
        """
        plan = self._plan
        for name, one in plan.stand_ins.items():
            what = f"{one.kind.lower()} {external_name_from_iam_path(one.path)}"
            if not self._try_create_iam_item(what, partial(self._create_external_identity, name, one, what)):
                plan.withhold_access_keys([name], "was not imported")
                plan.record_missing_policies(
                    plan.stand_ins.keys() - plan.token_policies.keys(), one.policies or self._export.policies
                )
        for name, policies in plan.token_policies.items():
            if lost := [policy for policy in policies if f"policy {policy}" in plan.losses]:
                plan.withhold_access_keys([name], f"has the policy {lost[0]}, which was not imported")

    def _create_external_identity(self, name: str, one: ExternalIdentityPlaceholder, what: str) -> None:
        """Create the local user or group that represents one external identity, and attach its policies.

        External users sign in without an access key, so withholding keys would not stop them. The user or group is
        therefore disabled if it lacks a policy that may contain a Deny.
        """
        kind, which = one.kind, {f"{one.kind}Name": name}
        if self._find_iam_entity(kind, name, **which) is None:
            self._create_entity(kind, name, Path=one.path)
        else:
            self._record_existing(f"{kind.lower()} {name}", what)
        attach = partial(self._attach_policy, kind, name)
        lost = [
            each
            for each in one.policies or ()
            if not self._try_create_iam_item(f"policy {each} of {what}", partial(attach, each))
        ]
        if one.policies is None or any(map(self._plan.policy_may_contain_deny, lost)):
            inline = DISABLED if kind == "User" else DISABLED_GROUP
            self._call_iam_action(f"Put{kind}Policy", PolicyName=inline, PolicyDocument=DISABLING_POLICY, **which)
            remedy = f"to enable it, run `mc admin {kind.lower()} enable`"
            self._plan.losses[f"permissions of {what}"] = (
                f"it was imported as disabled, because a policy that may contain a Deny is missing; {remedy}"
            )

    def _attach_policies(self, kind: str, name: str, policies: Sequence[str], users: Sequence[str]) -> None:
        for policy in policies:
            if not self._try_create_iam_item(
                f"policy {policy} of {kind.lower()} {name}", partial(self._attach_policy, kind, name, policy)
            ):
                self._plan.record_missing_policies(users, [policy])

    def _attach_policy(self, kind: str, name: str, policy: str) -> None:
        if policy in self._arns or f"policy {policy}" in self._plan.losses:
            self._attach_policy_once(kind, name, policy, self._arns.get(policy))

    def _attach_policy_once(self, kind: str, name: str, policy: str, arn: str | None) -> None:
        def attach() -> None:
            if arn is None:
                raise Refused("NoSuchPolicy", "the policy was not imported")
            self._call_iam_action(f"Attach{kind}Policy", **{f"{kind}Name": name, "PolicyArn": arn})

        item = f"policy {policy} of {kind.lower()} {name}"
        self._removals.link(item, attach, lambda: policy in self._list_attached_policies(kind, name))

    def _create_access_key(self, name: str, key: PlannedKey) -> None:
        # An earlier release imported such an access key of MinIO's root user as a restricted user with a different IAM
        # path. That user keeps its policy, and does not become an administrator.
        if key.of_root and self._ensure_user(name, ROOT_KEYS_PATH):
            self._attach_policy_once("User", name, "ClusterAdministrator", ADMINISTRATOR_POLICY_ARN)
        if name not in self._list_access_keys(key.user):
            path = f"/users/{quote(key.user, safe='')}/keys"
            self._removals.create(f"key {name}", lambda: self._operator.send_json("POST", path, key.fields).body())
            self.created["keys"] += 1
        else:
            self._removals.confirm(f"key {name}")
            if key.is_active and "external" not in key.fields:  # LDAP or OpenID Connect may not be configured yet
                self._require_access_key_works(name, key.fields["secret_key"])
            self.existing.append(f"key {name}")
        if not key.is_active:
            self._operator.send_json("PUT", f"/keys/{quote(name, safe='')}", {"active": False}).body()

    def _require_access_key_works(self, access_key: str, secret_key: str) -> None:
        try:
            _fetch_account_id(replace(self._access, access_key=access_key, secret_key=secret_key, session_token=""))
        except Refused:
            raise Refused(
                "KeyExists", "this access key already exists, but is inactive or has a different secret key"
            ) from None


def _fetch_account_id(access: ConnectionSettings) -> str:
    """Return the account id of an access key. Raises Refused if the key is invalid."""
    with S3Client(access, service="sts") as client:
        answer = client.send_bytes(
            "POST", "/", b"Action=GetCallerIdentity&Version=2011-06-15", {}, _FORM_HEADERS
        ).body()
    result = xml.parse(answer, guess_root_element(answer)).find("GetCallerIdentityResult")
    return "" if result is None else result.value("Account") or ""


def _normalize_policy(document: str) -> object:
    """Return a normalized form of a policy, for comparison. It is based on the policy as translated from MinIO's
    syntax, because an import by an earlier release may have stored only that translation."""
    return _lists_to_sets(json.loads(parse(document, "identity").translation or document))


def _lists_to_sets(value: object) -> object:
    """Recursively convert the lists in a value to sets, because MinIO exports actions and resources in a different
    order each time."""
    if isinstance(value, dict):
        return frozenset((name, _lists_to_sets(each)) for name, each in value.items() if name != "Sid")
    return frozenset(map(_lists_to_sets, value)) if isinstance(value, list) else value
