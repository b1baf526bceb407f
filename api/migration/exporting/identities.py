"""Translates this cluster's users, groups, policies and access keys for MinIO. Only `read_identities` does I/O.

Nobody gets more permissions in MinIO than in this cluster. Anything that cannot be expressed with equal or fewer
permissions is omitted, and listed in `IdentityPlan.lost`.

* An inline policy becomes a standalone policy, whose name is prefixed with the name of its user or group,
  as in `user-ann-rights`.
* Restrictions from outside a user's own policies become the policy `user-NAME-limits`. They come from the Deny
  statements of bucket policies, from the buckets of other accounts, and from a disabled group. A user with a separate
  account gets full access to the buckets that this account has at the time of the export.
* In MinIO, a user's name is also an access key. A user who has no usable access key of that name gets a secret key that
  nobody knows.
"""

import hmac
import json
import time
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from api.core.access.external import is_external_iam_name
from api.core.access.permissions import DISABLED, DISABLED_GROUP, POLICY_NAME
from api.core.access.policies.minio import ROOT_KEYS_PATH, Json, as_list, has_deny_statement
from api.migration.exporting.policies import (
    ARN,
    DENY_ALL,
    TranslatedPolicy,
    make_policy_document,
    translate_denials_for_user,
    translate_identity_policy,
)
from api.migration.exporting.takeover import TakenOverData
from api.migration.minio.users.export import ExportedGroup, ExportedKey, ExportedUser, IamExport
from api.operator.declarations.export import export_cluster_declaration
from api.operator.declarations.permissions import policy_from_permissions
from api.operator.declarations.schema import Declaration, GroupTable, KeyTable, UserTable
from api.operator.declarations.site import TargetCluster
from api.operator.minio.admin.access_keys import split_name_and_description
from api.operator.minio.admin.policies import to_minio_policy_document
from api.protocols.iam.entities.aws_policies import DOCUMENTS, MINIO_POLICIES
from api.runtime.http.timestamps import parse_iso_ms
from metaraft.protocol.iam.model import DIALECT
from metaraft.protocol.named_keys import ANY_KEY_USER, DEFAULT_KEY
from metaraft.protocol.queries.named_keys import ListNamedKeys

_BUILT_IN_ARN_PREFIX = "arn:aws:iam::aws:policy/"
_ANY_ACCOUNT = "000000000000"


class ClusterIdentities(NamedTuple):
    """The data for an export that can only be read on a host of the cluster. `restricted_keys` lists the KMS keys that
    only some users may use."""

    declaration: Declaration
    restricted_keys: frozenset[str]
    takeover: TakenOverData | None


async def read_identities(site: TargetCluster) -> ClusterIdentities:
    """Read the users with their secret keys, the KMS keys that only some users may use, and the data that this cluster
    has taken over from MinIO.

    Raises Unavailable if the metadata cannot be read.
    """
    restricted, after, more = set[str](), "", True
    while more:
        page = await site.read(ListNamedKeys(after))
        restricted |= {one.name for one in page.keys if one.key and ANY_KEY_USER not in one.key.users}
        after, more = page.keys[-1].name if page.keys else "", page.more
    declaration = (await export_cluster_declaration(site, with_secrets=True)).declaration
    return ClusterIdentities(declaration, frozenset(restricted - {DEFAULT_KEY}), TakenOverData.load(site.config))


@dataclass(frozen=True, slots=True)
class IdentityPlan:
    """The IAM state that the export should create in MinIO.

    `lost` has a report line for each item that is omitted. `denying` lists the policies that were written for MinIO and
    contain a Deny.
    """

    wanted: IamExport
    lost: list[str]
    denying: list[str]


def plan_identities(
    declaration: Declaration, root_user: str, seed: str, versioned_at_target: Collection[str]
) -> IdentityPlan:
    """Plan the users, groups, policies and keys to create in MinIO.

    `root_user` is the name of MinIO's root user. `seed` is a secret from which unguessable secret keys are derived for
    users who have no usable key. `versioned_at_target` has the buckets that have or had versioning in MinIO.
    """
    versioned = [
        name for name, bucket in declaration.bucket.items() if bucket.versioning or name in versioned_at_target
    ]
    return _IdentityPlanner(declaration, root_user, seed, versioned).run()


class _IdentityPlanner:
    def __init__(self, declaration: Declaration, root_user: str, seed: str, versioned: list[str]) -> None:
        self._declared, self._root_user, self._seed = declaration, root_user, seed
        self._versioned = versioned
        self._policies: dict[str, TranslatedPolicy] = {}
        self._lost: list[str] = []

    def run(self) -> IdentityPlan:
        declared = self._declared
        self._lost += (f"role {name}: MinIO has no roles" for name in declared.role)
        for name, policy in declared.policy.items():
            if "/" not in name:
                self._add_policy(name, translate_identity_policy(str(policy.document), self._versioned))
        groups = {
            name: group for name, group in declared.group.items() if self._is_identity_exported("group", name, group)
        }
        group_policies = {
            name: self._plan_policies_of_user_or_group("group", name, group) for name, group in groups.items()
        }
        users = {name: user for name, user in declared.user.items() if self._is_identity_exported("user", name, user)}
        of_root = [name for name, user in users.items() if user.path == ROOT_KEYS_PATH]
        users = {name: user for name, user in users.items() if user.path != ROOT_KEYS_PATH}
        wanted = IamExport(
            user_policies={name: self._plan_user_policies(name, user, group_policies) for name, user in users.items()},
            group_policies=group_policies,
            users={name: self._plan_user(name, user) for name, user in users.items()},
            groups={
                name: ExportedGroup(
                    tuple(sorted(member for member, user in users.items() if name in (user.groups or ()))),
                    "disabled" if DISABLED_GROUP in (group.inline or {}) else "enabled",
                )
                for name, group in groups.items()
            },
            keys=dict(self._plan_access_keys(users, of_root)),
            policies={
                name: make_policy_document(one.statements) for name, one in self._policies.items() if one.statements
            },
        )
        documents = {name: json.loads(str(policy.document)) for name, policy in declared.policy.items()}
        denying = [name for name, document in documents.items() if DIALECT in document and has_deny_statement(document)]
        return IdentityPlan(wanted, [*dict.fromkeys(self._lost)], denying)

    def _is_identity_exported(self, kind: str, name: str, table: GroupTable) -> bool:
        why = ""
        if is_external_iam_name(name):
            why = "it represents an external user or group from LDAP or OpenID Connect"
        elif "/" in name or (isinstance(table, UserTable) and table.account not in (None, "", name)):
            why = "it belongs to another user's account, and MinIO has only one account"
        elif isinstance(table, UserTable) and table.boundary:
            why = "MinIO does not support permissions boundaries"
        elif table.path == ROOT_KEYS_PATH and (
            table.inline or table.rights or table.policies != ["ClusterAdministrator"]
        ):
            why = "it represents an access key of the root user, but its policies have been changed"
        elif kind == "user" and name == self._root_user:
            why = "the target's root user has the same name"
        self._lost += [f"{kind} {name}: {why}"] if why else []
        return not why

    # ---- policies

    def _add_policy(self, name: str, translation: TranslatedPolicy) -> tuple[str, ...]:
        """Add a policy to the plan, and return the policy names to attach. The result is empty if the policy has no
        statements."""
        self._lost += (f"in policy {name}: {what}" for what in translation.lost)
        self._policies[name] = translation
        return (name,) if translation.statements else ()

    def _add_generated_policy(self, name: str, translation: TranslatedPolicy) -> tuple[str, ...]:
        while name in self._policies:
            name += "_"
        return self._add_policy(name, translation)

    def _resolve_attached_policy(self, given: str) -> tuple[str, ...]:
        if given in self._declared.policy:
            return (given,) if self._policies[given].statements else ()
        name = given.removeprefix(_BUILT_IN_ARN_PREFIX)
        text = DOCUMENTS[name][1]
        if name in MINIO_POLICIES:
            translation = TranslatedPolicy(json.loads(to_minio_policy_document(text))["Statement"])
        else:
            translation = translate_identity_policy(text, self._versioned)
        return self._add_policy(name if name == given else f"built-in-{name}", translation)

    def _plan_policies_of_user_or_group(self, kind: str, name: str, table: GroupTable) -> tuple[str, ...]:
        inline = {own: str(text) for own, text in (table.inline or {}).items() if own not in (DISABLED, DISABLED_GROUP)}
        inline |= {POLICY_NAME: policy_from_permissions(table.rights)} if table.rights else {}
        names = [one for given in table.policies or () for one in self._resolve_attached_policy(given)]
        for own, text in inline.items():
            names += self._add_generated_policy(
                f"{kind}-{name}-{own}", translate_identity_policy(text, self._versioned)
            )
        return tuple(names)

    def _plan_user_policies(
        self, name: str, user: UserTable, of_groups: Mapping[str, tuple[str, ...]]
    ) -> tuple[str, ...]:
        names = self._plan_policies_of_user_or_group("user", name, user)
        if user.account == name:
            self._lost.append(
                f"user {name}: the permission to create buckets and users is left out, "
                "because MinIO has only one account"
            )
            own = self._bucket_arns_of_owners({name})
            statements = [{"Effect": "Allow", "Action": ["s3:*"], "Resource": own}] if own else []
            names += self._add_generated_policy(f"user-{name}-buckets", TranslatedPolicy(statements))
        held = [
            self._policies[one]
            for one in (*names, *(one for each in user.groups or () for one in of_groups.get(each, ())))
        ]
        if any(one.denies_versions for one in held) and any(
            _may_delete_versions(one) for one in held if not one.denies_versions
        ):
            self._lost.append(
                f"user {name}: the permission to delete versions is left out where one of the user's policies allows "
                "deleting only objects"
            )
        return names + self._add_generated_policy(f"user-{name}-limits", self._build_restriction_policy(name, user))

    def _build_restriction_policy(self, name: str, user: UserTable) -> TranslatedPolicy:
        declared, limits = self._declared, TranslatedPolicy()
        groups = [declared.group[group] for group in user.groups or ()]
        # Deny everything to the members of a disabled group, because old MinIO releases would only ignore the group.
        if any(DISABLED_GROUP in (group.inline or {}) for group in groups):
            return TranslatedPolicy([*DENY_ALL])
        if any(map(is_external_iam_name, user.groups or ())):
            return TranslatedPolicy(
                [*DENY_ALL], ["all permissions are left out, because the user is in a group that is not exported"]
            )
        others = {bucket.owner for bucket in declared.bucket.values() if bucket.owner}
        if others and user.account != name:
            limits.statements.append(
                {"Effect": "Deny", "Action": ["s3:*"], "Resource": self._bucket_arns_of_owners(others)}
            )
        for bucket, table in declared.bucket.items():
            if table.policy:
                text = str(table.policy).replace("${account}", _ANY_ACCOUNT)
                found = translate_denials_for_user(name, text, bucket, self._versioned)
                limits.statements += found.statements
                limits.lost += (f"from the policy of bucket {bucket}: {what}" for what in found.lost)
        return limits

    def _bucket_arns_of_owners(self, owners: Collection[str]) -> list[str]:
        buckets = (name for name, bucket in self._declared.bucket.items() if bucket.owner in owners)
        return [resource for name in buckets for resource in (ARN + name, f"{ARN}{name}/*")]

    # ---- secrets

    def _plan_user(self, name: str, user: UserTable) -> ExportedUser:
        is_disabled, key = DISABLED in (user.inline or {}), self._declared.key.get(name)
        secret = hmac.new(self._seed.encode(), f"user {name}".encode(), "sha256").hexdigest()[:40]
        if key is not None and key.user == name and key.secret and not _has_expired(key):
            if key.policy or key.rights or key.expires not in (None, "none"):
                self._lost.append(
                    f"key {name}: it has the same name as its user, and MinIO allows neither a policy nor an expiry "
                    "on such a key"
                )
            elif is_disabled or key.active is not False:
                secret = str(key.secret)
        return ExportedUser(secret, "disabled" if is_disabled else "enabled")

    def _plan_access_keys(self, users: Collection[str], of_root: Collection[str]) -> Iterator[tuple[str, ExportedKey]]:
        for name, key in self._declared.key.items():
            if (name == key.user and name in users) or key.user not in (*users, *of_root) or _has_expired(key):
                continue
            policy: Json | None = None
            if text := (policy_from_permissions(key.rights) if key.rights else str(key.policy or "")):
                found = translate_identity_policy(text, self._versioned)
                self._lost += (f"in the policy of key {name}: {what}" for what in found.lost)
                policy = make_policy_document(found.statements or DENY_ALL[:1])
            if not key.secret or name in users:
                why = (
                    "a user has the same name as this access key"
                    if key.secret
                    else "its secret key cannot be decrypted"
                )
                self._lost.append(f"key {name}: {why}")
                continue
            label, description = split_name_and_description(key.description or "")
            parent, status = (
                self._root_user if key.user in of_root else str(key.user),
                "off" if key.active is False else "on",
            )
            expiration = None if key.expires == "none" else key.expires
            yield name, ExportedKey(parent, str(key.secret), policy, None, status, label, description, expiration)


def _has_expired(key: KeyTable) -> bool:
    expires_ms = parse_iso_ms(key.expires or "")
    return expires_ms is not None and expires_ms <= time.time() * 1000


def _may_delete_versions(policy: TranslatedPolicy) -> bool:
    allowing = (one for one in policy.statements if not has_deny_statement({"Statement": [one]}))
    return any(one in ("s3:*", "s3:DeleteObjectVersion") for each in allowing for one in as_list(each.get("Action")))
