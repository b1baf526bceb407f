"""Exports the buckets, users and other resources of a cluster as a declaration."""

from typing import Any

from api.core.access.permissions import is_partial_name
from api.operator.declarations.buckets import BUCKETS
from api.operator.declarations.identities import GROUPS, POLICIES, ROLES, USERS
from api.operator.declarations.keys import KEYS
from api.operator.declarations.kinds import Fields, ResourceKind
from api.operator.declarations.schema import SECRET_FIELDS, STORED, Declaration, ExportResult
from api.operator.declarations.site import TargetCluster
from api.operator.declarations.targets import TARGETS
from cluster.errors import suppress_refused
from metaraft.protocol.named_keys import DEFAULT_KEY

KINDS: tuple[ResourceKind[Any], ...] = (BUCKETS, USERS, KEYS, GROUPS, ROLES, POLICIES, TARGETS)


async def export_cluster_declaration(site: TargetCluster, *, with_secrets: bool = False) -> ExportResult:
    """Return a declaration of all declarable resources of the cluster, omitting default values.

    Raises Unavailable if the metadata cannot be read.
    """
    tables: dict[str, Fields] = {kind.name: {} for kind in KINDS}
    for kind in KINDS:
        for name in await kind.names(site):
            with suppress_refused(kind.missing):  # skip a resource that was removed during the export
                fields: Fields = {}
                for part in kind.parts:
                    fields |= kind.without_defaults(site, name, await part.read(site, name))
                if any(map(is_partial_name, fields.get("rights", ()))):
                    fields["partial_name"] = True
                hidden = {} if with_secrets else dict.fromkeys(fields.keys() & SECRET_FIELDS, STORED)
                tables[kind.name][name] = kind.table(**fields | hidden)
    declaration = Declaration(**tables)
    return ExportResult(declaration, site.warnings + _undeclarable_resource_warnings(declaration))


def _undeclarable_resource_warnings(declaration: Declaration) -> list[str]:
    """Return a warning for each named encryption key and storage class that the declaration uses.

    A declaration file cannot declare them, because they depend on the key service or the disks of the individual
    cluster.
    """
    buckets = declaration.bucket.values()
    rules = [rule for bucket in buckets for rule in bucket.lifecycle or ()]
    keys = {bucket.encrypt for bucket in buckets if isinstance(bucket.encrypt, str)} - {DEFAULT_KEY}
    classes = {move.to for rule in rules for moves in (rule.move, rule.move_noncurrent) for move in moves}
    return [
        *(f"another cluster first needs the key {name}; see `trilith kms add`" for name in sorted(keys)),
        *(f"another cluster first needs the class {name}; see `trilith class add`" for name in sorted(classes)),
    ]
