"""Decides which of MinIO's stored users, groups and keys were actually in effect, so that an import grants no new
permissions. Does no I/O.

While MinIO uses LDAP, it rejects its local users, along with their groups and keys. Their records remain on its drives
and in its export. Neither the drives nor the export state whether MinIO uses LDAP, so the import reads that from
MinIO's variables, or infers it from records that contain an LDAP DN.

MinIO 2024-12 behaves in this way. MinIO 2024-02 still accepted its local users in addition to LDAP users.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from api.core.access.policies.minio import has_deny_statement
from api.migration.minio.users.export import IamExport
from api.operator.minio.config.variables import MinioVariables

_IGNORED_WITH_LDAP_MESSAGE = (
    "it was not imported, because MinIO uses LDAP and therefore ignores its local users, "
    "groups and keys (except in releases up to early 2024)"
)
_LDAP_SUSPECTED_MESSAGE = (
    "MinIO appears to use LDAP, in which case it rejects its local users; if it does not use LDAP, "
    "set MINIO_IDENTITY_LDAP_ENABLE=off and import again"
)
_LDAP_UNKNOWN_MESSAGE = (
    "MinIO's data does not show whether it uses LDAP. If it does, it rejects these local users, "
    "and you should remove them from this cluster. To tell the import, set MINIO_IDENTITY_LDAP_ENABLE=on or off"
)
_UNNORMALIZED_DN = re.compile(r"(^|,)[a-z]*[A-Z][A-Za-z]*=|(?<!\\), | =|= ")
"""Matches a DN that is not in the normalized form to which MinIO converts the DNs from the LDAP directory."""


class EffectiveIamRecords(NamedTuple):
    """The IAM records that were in effect in MinIO, and what was filtered out.

    `export` contains the records to import. `losses` lists each omitted record that may have been in effect, and
    `notes` lists the other differences. Both map a name, such as `user anna`, to the reason.
    """

    export: IamExport
    notes: dict[str, str]
    losses: dict[str, str]


def is_ldap_enabled_in_variables(variables: MinioVariables) -> bool | None:
    """Return whether MinIO's variables enable LDAP, or None if they do not specify it. Raises Refused (BadConfig) if
    the value is neither on nor off."""
    is_enabled = variables.get_bool("IDENTITY_LDAP_ENABLE")
    return (bool(variables.get_text("IDENTITY_LDAP_SERVER_ADDR")) or None) if is_enabled is None else is_enabled


def select_effective_iam_records(export: IamExport, *, uses_ldap: bool | None) -> EffectiveIamRecords:
    """Remove MinIO's local users, groups and keys from an export if MinIO uses LDAP.

    `uses_ldap` is None if MinIO's variables do not specify it. In that case, these records are removed and reported as
    losses if any record in the export contains a DN.
    """
    export, notes = _drop_misplaced_dn_attachments(export)
    names = [*export.external, *export.group_policies, *(key.parent for key in export.keys.values())]
    has_dns = any("=" in name and name not in export.users and name not in export.groups for name in names)
    if uses_ldap is False or (uses_ldap is None and not has_dns):
        return EffectiveIamRecords(
            export, notes | ({"all users": _LDAP_UNKNOWN_MESSAGE} if uses_ldap is None and export.users else {}), {}
        )
    own_keys = [name for name, key in export.keys.items() if key.parent in export.users]
    kinds = {"user": export.users, "group": export.groups, "key": own_keys}
    left_out = [f"{kind} {name}" for kind, names_of_kind in kinds.items() for name in names_of_kind]
    rest = replace(
        export,
        users={},
        groups={},
        keys={name: key for name, key in export.keys.items() if key.parent not in export.users},
        user_policies={},
        group_policies=_without_keys(export.group_policies, export.groups),
    )
    if uses_ldap:
        return EffectiveIamRecords(rest, notes | dict.fromkeys(left_out, _IGNORED_WITH_LDAP_MESSAGE), {})
    return EffectiveIamRecords(rest, notes, dict.fromkeys(left_out, _LDAP_SUSPECTED_MESSAGE))


def _drop_misplaced_dn_attachments(export: IamExport) -> tuple[IamExport, dict[str, str]]:
    """Remove the policy attachments that treat an LDAP DN as a local MinIO user. Return the rest of the export, and
    notes for the report.

    MinIO has ignored such attachments since 2024, but applied them before. If one of the policies may contain a Deny,
    the attachment is reported as unreadable, because the user may have more permissions without it.
    """
    misplaced = {dn: names for dn, names in export.user_policies.items() if "=" in dn and dn not in export.users}
    notes, unreadable = dict[str, str](), dict(export.unreadable)
    for dn, names in misplaced.items():
        may_deny = any(
            has_deny_statement(export.policies.get(name, {})) or f"policy {name}" in unreadable for name in names
        )
        reason = (
            "they are attached to an LDAP DN as if it were a local user, and newer MinIO releases ignore such "
            "attachments"
        )
        (unreadable if may_deny else notes)[f"policies of user {dn}"] = reason
    for dn in (*export.external, *export.group_policies):
        if "=" in dn and _UNNORMALIZED_DN.search(dn):
            notes[f"policies of {dn}"] = (
                "in Trilith they apply to every spelling of this DN, whereas in MinIO they apply only to this exact "
                "spelling"
            )
    return replace(export, user_policies=_without_keys(export.user_policies, misplaced), unreadable=unreadable), notes


def _without_keys[T](mapping: Mapping[str, T], names: Mapping[str, object]) -> dict[str, T]:
    return {name: value for name, value in mapping.items() if name not in names}
