"""Decides which of MinIO's stored users, groups and keys were in force, so that an import grants no new right. Pure.

While MinIO uses LDAP, it refuses the users that were created in MinIO itself, with their groups and their keys. Their
records stay on its drives and in its export. Neither the drives nor the export say whether MinIO uses LDAP, so the
import takes that fact from MinIO's variables, or guesses it from records that name a DN of a directory.

MinIO 2024-12 behaves in this way. MinIO 2024-02 still accepted its own users beside those of LDAP.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from api.core.access.policies.minio import has_deny
from api.migration.minio.users.export import Export
from api.operator.minio.config.variables import Variables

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
    """`export` has the records to import. `losses` names each record that is left out although MinIO may have obeyed
    it, and `notes` names each other difference. Both map a name, such as `user anna`, to the reason."""

    export: Export
    notes: dict[str, str]
    losses: dict[str, str]


def stated_ldap(variables: Variables) -> bool | None:
    """Whether MinIO uses LDAP; None if its variables do not say. Raises Refused (BadConfig) for an invalid switch."""
    is_enabled = variables.switch("IDENTITY_LDAP_ENABLE")
    return (bool(variables.text("IDENTITY_LDAP_SERVER_ADDR")) or None) if is_enabled is None else is_enabled


def in_force(export: Export, *, uses_ldap: bool | None) -> InForce:
    """Leave MinIO's own users, groups and keys out of an export if MinIO uses LDAP.

    `uses_ldap` is None if MinIO's variables do not say. These records are then left out, and reported as losses, if any
    record of the export names a DN.
    """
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
    """Leave out the policies that are attached to a DN as if it were one of MinIO's own users. Returns the rest of the
    export, and notes for the report.

    MinIO ignores such an attachment since 2024, and obeyed it before. If one of its policies may deny something, the
    attachment is reported as unreadable, because the user may have more permissions without it.
    """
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
