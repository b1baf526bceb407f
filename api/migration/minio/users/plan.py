"""Plans how MinIO's users, groups, policies and access keys are created in this cluster. Does no I/O.

* Nobody gets more permissions than in MinIO. A user who would lack a policy with a Deny gets no access keys.
* An access key whose user does not exist does not work in MinIO, unless that user is the current root user. Such a key
  is not imported.
* An OpenID Connect token can reference any policy. So a policy that is not imported gets a deny-all placeholder
  (`policies_needing_placeholder`) if a token would get more permissions without it: because it may contain a Deny, or
  because it overrides a built-in policy.
* Anything that works in MinIO and would not work in this cluster is reported as a loss.
"""

import contextlib
import json
from base64 import b64decode
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, NamedTuple

import msgspec

from api.client.s3 import server_reason_of
from api.core.access.external import (
    ExternalUser,
    WebUser,
    encode_external_user,
    iam_name_for_external_identity,
    iam_path_for_external_identity,
)
from api.core.access.policies.document import parse
from api.core.access.policies.minio import (
    as_list,
    has_deny_statement,
    is_administrator_policy,
    mark_as_minio_policy,
    unknown_actions,
)
from api.core.access.policies.minio_imports import (
    SPLIT_LISTING,
    Widening,
    describe_differences_from_minio,
    drop_actions_ignored_by_minio,
    lone_listing_actions,
)
from api.migration.minio.users.export import ExportedKey, IamExport
from api.migration.minio.users.external import ExternalIdentityPlaceholder, external_user_of_key, plan_ldap_identities
from api.migration.minio.users.in_force import select_effective_iam_records
from cluster.errors import UNDECODABLE, Refused
from cluster.identity import Credentials, why_credentials_invalid

_BUILT_IN_POLICY_ACTIONS = {
    "consoleAdmin": "admin:* kms:* s3:*",
    "diagnostics": """
        admin:BandwidthMonitor admin:ConsoleLog admin:OBDInfo admin:Profiling admin:Prometheus admin:ServerInfo
        admin:ServerTrace admin:TopLocksInfo
    """,
    "readonly": "s3:GetBucketLocation s3:GetObject",
    "readwrite": "s3:*",
    "writeonly": "s3:PutObject",
}
"""The built-in policies that both MinIO and this cluster have, with the actions that they allow on all buckets."""

_SILO_STRICTER_NOTICE = (
    "policies are interpreted as in MinIO. Unlike Silo, MinIO lets s3:DeleteObject also delete versions, "
    "and lets the resource BUCKET/* cover changes to the bucket's settings"
)
_SILO_STALE_MEMBERS_NOTICE = (
    "Silo's export can list outdated members who were deleted and then recreated; "
    "compare the members with `mc admin group info` on Silo"
)

_FATAL = ("AccessDenied", "InvalidClientTokenId", "SignatureDoesNotMatch")


class PlannedKey(NamedTuple):
    """An access key to create, with its `fields` for the operator API. `of_root` means that the key belonged to MinIO's
    root user, and is given to a new user with the key's name."""

    user: str
    fields: dict[str, Any]
    is_active: bool
    of_root: bool = False


class UserPlan:
    """The users, groups, policies and access keys to create in this cluster.

    `policies` contains the documents to create, and `built_in` the names of the policies that this cluster already has.
    `losses` and `notes` map each omitted or changed item to the reason. `root_user` is empty if its name is unknown,
    and `uses_ldap` is None if it is unknown whether MinIO uses LDAP.
    """

    def __init__(self, export: IamExport, root_user: str, now: datetime, *, uses_ldap: bool | None = False) -> None:
        export, self.notes, left_out = select_effective_iam_records(export, uses_ldap=uses_ldap)
        self.export, self._root_user, self._now = export, root_user, now
        # Maps each difference between MinIO's and Trilith's policy evaluation to the policies that it affects.
        self._policies_by_difference = defaultdict[str, list[str]](list)
        self.policies: dict[str, str] = {}
        self.built_in = (
            _BUILT_IN_POLICY_ACTIONS.keys() - export.policies.keys() - self._names_of_unreadable_iam_items("policy ")
        )
        self.keys: dict[str, PlannedKey] = {}
        self.losses = {**export.unreadable, **left_out}
        # The owner of each access key that is skipped because it seems to belong to a previous root user.
        self.owners_of_orphaned_keys: dict[str, str] = {}
        self.stand_ins = plan_ldap_identities(export)
        self.token_policies: dict[str, tuple[str, ...]] = {}  # the policies in each OpenID Connect user's token
        self._lone_listing_actions = set[str]()
        self._plan_policies()
        for name, user in export.users.items():
            with self.record_refusal_as_loss(f"user {name}"):
                self.keys[name] = PlannedKey(name, _validated_key_fields(name, user.secret), user.status == "enabled")
        self.users = [*self.keys]
        for name, key in export.keys.items():
            with self.record_refusal_as_loss(f"key {name}"):
                self._plan_access_key(name, key)
        self._plan_groups()
        self._drop_keys_of_users_missing_a_deny()
        for difference, names in self._policies_by_difference.items():
            title = f"permissions granted by {', '.join(names)}"
            self.notes[title] = "; ".join(filter(None, (self.notes.get(title), difference)))
        # The policies that may give access to more data than in MinIO, each with one reason.
        self.widened: dict[str, str] = {
            name: why for why, names in self._policies_by_difference.items() if type(why) is Widening for name in names
        }
        if export.is_of_silo:
            self.notes["permissions granted by all policies"] = _SILO_STRICTER_NOTICE
            self.widened |= {"all policies": _SILO_STRICTER_NOTICE} if self.policies else {}

    @property
    def policies_needing_placeholder(self) -> list[str]:
        """The policies that are not imported so far and need a deny-all placeholder, so that a token that references
        them gets no permissions."""
        lost = (
            one
            for one in (*self.export.policies, *self._names_of_unreadable_iam_items("policy "))
            if f"policy {one}" in self.losses
        )
        return [name for name in lost if name in _BUILT_IN_POLICY_ACTIONS or self.policy_may_contain_deny(name)]

    def is_policy_missing_in_minio(self, policy: str) -> bool:
        """Return whether MinIO has no policy with exactly this name."""
        return policy not in {
            *self.export.policies,
            *_BUILT_IN_POLICY_ACTIONS,
            *self._names_of_unreadable_iam_items("policy "),
        }

    @contextlib.contextmanager
    def record_refusal_as_loss(self, what: str) -> Iterator[None]:
        """Catch a refusal, and record the item `what` as not imported in `losses`. A refusal of the caller's own
        credentials is raised."""
        try:
            yield
        except Refused as error:
            if error.code in _FATAL:
                raise
            self.losses[what] = server_reason_of(error)

    def record_missing_policies(self, users: Iterable[str], policies: Iterable[str]) -> None:
        """Record that these users will not get these policies. If one of the policies may contain a Deny, the users get
        no access keys."""
        for policy in policies:
            if self.policy_may_contain_deny(policy):
                self.withhold_access_keys(
                    users, f"would have more permissions without the policy {policy}, which is missing"
                )

    def record_missing_membership(self, name: str, members: Sequence[str]) -> None:
        """Record that these users will not be members of the group `name`."""
        self.record_missing_policies(members, self.export.group_policies.get(name, ()))
        if self.export.groups[name].status != "enabled":
            self.withhold_access_keys(
                members, f"would have more permissions without membership in the disabled group {name}"
            )

    def policy_may_contain_deny(self, policy: str) -> bool:
        return f"policy {policy}" in self.export.unreadable or has_deny_statement(self.export.policies.get(policy, {}))

    def withhold_access_keys(self, users: Iterable[str], why: str) -> None:
        """Remove the access keys of these users from the plan, and report them as not imported."""
        names = {*users}
        for access_key in [access_key for access_key, key in self.keys.items() if key.user in names]:
            with self.record_refusal_as_loss(f"key {access_key}"):
                raise Refused("MissingDeny", f"its user {self.keys.pop(access_key).user} {why}")

    def _names_of_unreadable_iam_items(self, prefix: str) -> set[str]:
        return {what.removeprefix(prefix) for what in self.export.unreadable if what.startswith(prefix)}

    def _plan_policies(self) -> None:
        export = self.export
        mappings = (export.user_policies, export.group_policies, export.external)
        used = {name for mapping in mappings for names in mapping.values() for name in names}
        for name, document in export.policies.items():
            with self.record_refusal_as_loss(f"policy {name}"):
                if _is_unmodified_built_in_policy(name, document) or (
                    name == "consoleAdmin" and is_administrator_policy(document)
                ):
                    self.built_in.add(name)
                    continue
                self.policies[name] = text = self._convert_policy(f"policy {name}", document)
                self._lone_listing_actions |= lone_listing_actions(document)
                if unknown := dict.fromkeys(unknown_actions(text)):
                    self.notes[f"in policy {name}"] = (
                        f"these actions have no effect in this cluster: {', '.join(unknown)}"
                    )
                for other in (one for one in _BUILT_IN_POLICY_ACTIONS if one != name and one.lower() == name.lower()):
                    self.notes[f"permissions granted by policy {other}"] = (
                        "tokens that reference this built-in policy get no permissions from it, "
                        f"because the policy {name} differs only in letter case and hides it"
                    )
        for name in sorted(
            used - export.policies.keys() - self.built_in - self._names_of_unreadable_iam_items("policy ")
        ):
            self.notes[f"policy {name}"] = "it is attached to a user or group, but does not exist in MinIO"

    def _convert_policy(self, what: str, document: Mapping[str, Any]) -> str:
        """Return the text to store in this cluster for one of MinIO's policies. Raises Refused (MalformedPolicy) if the
        policy is invalid."""
        parse(mark_as_minio_policy(document), "identity")
        if any(one.get("Action") == [] for one in as_list(document.get("Statement"))):
            raise Refused("MalformedPolicy", "the policy has an empty Action, so MinIO cannot load it either")
        for difference in dict.fromkeys(describe_differences_from_minio(document)):
            self._policies_by_difference[difference].append(what)
        return parse(mark_as_minio_policy(drop_actions_ignored_by_minio(document)), "identity").text

    def _plan_access_key(self, name: str, key: ExportedKey) -> None:
        expires, of_root = _parse_expiry(key.expiration), key.parent not in self.export.users and not key.is_external
        if expires is not None and expires <= self._now:
            self.notes[f"key {name}"] = "the key has expired, and was not imported"
            return
        external = external_user_of_key(self.export, key) if key.is_external else None
        if f"user {key.parent}" in self.losses:
            raise Refused("NoSuchUser", f"its user {key.parent} was not imported")
        if of_root and not self._root_user:
            remedy = "if that is MinIO's current root user, set MINIO_ROOT_USER to this name and import again"
            raise Refused("NoSuchUser", f"it belongs to {key.parent}; {remedy}")
        if of_root and key.parent != self._root_user:
            why = f"its owner {key.parent} is neither an existing user nor the root user {self._root_user}"
            self.notes[f"key {name}"] = f"the key does not work in MinIO either: {why}"
            self.owners_of_orphaned_keys[name] = key.parent
            return
        if name in self.export.users:
            raise Refused("KeyExists", "a user has the same name as this access key")
        fields = _validated_key_fields(name, key.secret)
        fields["description"] = f"[{key.name}] {key.description}".rstrip() if key.name else key.description
        if expires is not None:
            fields["expires"] = expires.isoformat()
        if (document := _session_policy_of_key(key)) is not None:
            if not document.get("Statement"):
                raise Refused("NoRights", "the key's policy has no statements")
            fields["policy"] = json.loads(self._convert_policy(f"key {name}", document))
            if not of_root and any(self._lone_listing_actions - {one} for one in lone_listing_actions(document)):
                self._policies_by_difference[SPLIT_LISTING].append(f"key {name}")
        user = name if of_root else key.parent
        if external is not None:
            user, fields["external"] = self._plan_external_user(external), encode_external_user(external)
        self.keys[name] = PlannedKey(user, fields, key.status in ("on", "enabled"), of_root)

    def _plan_groups(self) -> None:
        for name in self._names_of_unreadable_iam_items("group "):
            self.losses[f"group {name}"] += (
                "; if the group is disabled in MinIO, its members have more permissions in this cluster"
            )
        for name, group in self.export.groups.items():
            if group.revoked_before and group.members:
                self.notes[f"members of group {name}"] = _SILO_STALE_MEMBERS_NOTICE
            if group.status != "enabled":
                remedy = "to enable it, run `mc admin group enable`"
                self.notes[f"permissions of group {name}"] = (
                    f"the group is disabled, so its members are denied all access; {remedy}"
                )

    def _plan_external_user(self, user: ExternalUser) -> str:
        """Plan the local user that represents an external user, and return its name."""
        self.stand_ins.setdefault(
            iam_name_for_external_identity(user),
            ExternalIdentityPlaceholder("User", iam_path_for_external_identity(user)),
        )
        if isinstance(user, WebUser):
            self.token_policies[iam_name_for_external_identity(user)] = user.policies
        return iam_name_for_external_identity(user)

    def _drop_keys_of_users_missing_a_deny(self) -> None:
        """Remove the access keys of users who would lose a Deny statement in the import. An unreadable list of policies
        or group members is assumed to contain every policy or every user."""
        export = self.export
        every = [*export.policies, *self._names_of_unreadable_iam_items("policy ")]
        holders = [(f"user {name}", [name], export.user_policies.get(name, ())) for name in self.users]
        for name in [*export.groups, *sorted(self._names_of_unreadable_iam_items("group "))]:
            members = [*(export.groups[name].members or ())] if name in export.groups else self.users
            holders.append((f"group {name}", members, export.group_policies.get(name, ())))
        for what, users, policies in holders:
            lost = [one for one in policies if what in self.losses or f"policy {one}" in self.losses]
            self.record_missing_policies(users, every if f"policies of {what}" in self.losses else lost)


def _is_unmodified_built_in_policy(name: str, document: Mapping[str, Any]) -> bool:
    """Return whether a policy is one of MinIO's built-in policies, with its original definition. MinIO's export
    includes the built-in policies."""
    statements = [one for one in as_list(document.get("Statement")) if isinstance(one, dict)]
    is_general = all(
        {name for name, value in one.items() if value} <= {"Sid", "Effect", "Action", "Resource"}
        and as_list(one.get("Resource")) in ([], ["arn:aws:s3:::*"])
        for one in statements
    )
    actions = {str(action) for one in statements for action in as_list(one.get("Action"))}
    return (
        name in _BUILT_IN_POLICY_ACTIONS
        and is_general
        and not has_deny_statement(document)
        and actions == {*_BUILT_IN_POLICY_ACTIONS[name].split()}
    )


def _validated_key_fields(access_key: str, secret_key: str) -> dict[str, Any]:
    if reason := why_credentials_invalid(Credentials(access_key, secret_key)):
        raise Refused("InvalidArgument", reason)
    return {"access_key": access_key, "secret_key": secret_key}


def _session_policy_of_key(key: ExportedKey) -> Mapping[str, Any] | None:
    """Return the policy that restricts an access key, or None if the key has all permissions of its user. As in MinIO,
    the token's claims take precedence."""
    claims, document = key.claims or {}, key.session_policy
    with contextlib.suppress(*UNDECODABLE, ValueError, TypeError):
        if encoded := claims.get("sessionPolicy"):
            document = msgspec.json.decode(b64decode(encoded))
        elif document is None and claims.get("sa-policy", "inherited-policy") == "inherited-policy":
            return None
        if isinstance(document, dict):
            return document if any(document.values()) else None
    raise Refused("MalformedPolicy", "the key's policy cannot be parsed")


def _parse_expiry(text: str | None) -> datetime | None:
    """Parse the expiry time of an access key. Return None if it never expires, which MinIO writes as the year 1 or
    1970."""
    if not text:
        return None
    with contextlib.suppress(ValueError):
        if (found := datetime.fromisoformat(text)).tzinfo:
            return found if found.timestamp() > 0 else None
    raise Refused("InvalidArgument", f"the key's expiry time {text[:40]!r} cannot be parsed")
