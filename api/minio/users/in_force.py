"""Separates the records of users that a running MinIO obeys from those that it only keeps. Pure.

With LDAP, MinIO gives its own users, their groups and their keys no right, but keeps them on its drives and in its
export. Neither says whether MinIO uses LDAP. MinIO 2024-02 still obeys these records, and 2024-12 does not.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from api.access.policies.minio import has_deny
from api.minio.config.variables import Variables
from api.minio.users.export import Export

_IDLE = "it is left out, because MinIO uses LDAP, and then refuses it too (except in releases up to early 2024)"
_UNKNOWN = (
    "MinIO has records of LDAP, and refuses its own users while it uses LDAP; if it does not use LDAP, set "
    "MINIO_IDENTITY_LDAP_ENABLE=off and import again"
)
_UNTOLD = (
    "MinIO refuses them if it uses LDAP, which its records do not say; in that case remove them here. "
    "MINIO_IDENTITY_LDAP_ENABLE=on or off tells an import"
)
_OTHER_SPELLING = re.compile(r"(^|,)[a-z]*[A-Z][A-Za-z]*=|(?<!\\), | =|= ")
"""A DN in another form than the one to which MinIO converts the DNs of the directory."""


class InForce(NamedTuple):
    """The records that count. `notes` and `losses` map what differs or is left out to the reason."""

    export: Export
    notes: dict[str, str]
    losses: dict[str, str]


def stated_ldap(variables: Variables) -> bool | None:
    """Whether MinIO uses LDAP; None if its variables do not say. Raises Refused (BadConfig) for an invalid switch."""
    is_enabled = variables.switch("IDENTITY_LDAP_ENABLE")
    return (bool(variables.text("IDENTITY_LDAP_SERVER_ADDR")) or None) if is_enabled is None else is_enabled


def in_force(export: Export, *, uses_ldap: bool | None) -> InForce:
    """If it is unknown whether MinIO uses LDAP, any record about a DN means that it may."""
    export, notes = _with_effective_dns(export)
    names = [*export.external, *export.group_policies, *(key.parent for key in export.keys.values())]
    has_dns = any("=" in name and name not in export.users and name not in export.groups for name in names)
    if uses_ldap is False or (uses_ldap is None and not has_dns):
        return InForce(export, notes | ({"all users": _UNTOLD} if uses_ldap is None and export.users else {}), {})
    own_keys = [name for name, key in export.keys.items() if key.parent in export.users]
    kinds = {"user": export.users, "group": export.groups, "key": own_keys}
    left_out = [f"{kind} {name}" for kind, names_of_kind in kinds.items() for name in names_of_kind]
    rest = replace(
        export,
        users={},
        groups={},
        keys={name: key for name, key in export.keys.items() if key.parent not in export.users},
        user_policies={},
        group_policies=_without(export.group_policies, export.groups),
    )
    if uses_ldap:
        return InForce(rest, notes | dict.fromkeys(left_out, _IDLE), {})
    return InForce(rest, notes, dict.fromkeys(left_out, _UNKNOWN))


def _with_effective_dns(export: Export) -> tuple[Export, dict[str, str]]:
    """MinIO's releases since 2024 ignore the policies of a DN among those of their own users, and earlier releases obey
    them. So such policies are left out, and count as unreadable if they may deny something."""
    misplaced = {dn: names for dn, names in export.user_policies.items() if "=" in dn and dn not in export.users}
    notes, unreadable = dict[str, str](), dict(export.unreadable)
    for dn, names in misplaced.items():
        may_deny = any(has_deny(export.policies.get(name, {})) or f"policy {name}" in unreadable for name in names)
        reason = "they are stored among those of MinIO's own users, where MinIO's later releases ignore them"
        (unreadable if may_deny else notes)[f"policies of user {dn}"] = reason
    for dn in (*export.external, *export.group_policies):
        if "=" in dn and _OTHER_SPELLING.search(dn):
            notes[f"policies of {dn}"] = "they apply to any spelling of this DN, and in MinIO only to the exact one"
    return replace(export, user_policies=_without(export.user_policies, misplaced), unreadable=unreadable), notes


def _without[T](mapping: Mapping[str, T], names: Mapping[str, object]) -> dict[str, T]:
    return {name: value for name, value in mapping.items() if name not in names}
