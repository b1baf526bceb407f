"""Reads and writes the `[target.NAME]` tables of a declaration file."""

from api.core.events.notifications.definitions import display_url
from api.core.events.notifications.schema import NewTarget, TargetChange
from api.core.events.notifications.targets import Targets
from api.core.events.targets import decrypt_target_destination
from api.operator.declarations.kinds import FieldGroup, Fields, ResourceKind
from api.operator.declarations.schema import TargetTable
from api.operator.declarations.site import TargetCluster
from api.operator.declarations.units import format_exact_size, parse_limit
from api.steward.replication.examination import probe_target_features
from cluster.errors import Refused
from metaraft.protocol.queries.targets import GetTarget, ListTargets
from metaraft.protocol.targets import ALL_ACCOUNTS

_RENAMED_FIELDS = {"login": "user", "password": "secret", "allow_loss": "losses"}
"""Maps the keys of the file, which follow the options of `trilith target add`, to differently named fields of
`TargetChange`."""


async def _list_target_names(site: TargetCluster) -> list[str]:
    return [target.name for target in (await site.read(ListTargets())).targets]


def _target_change_fields(table: TargetTable) -> Fields:
    """Convert a target's table to the keyword arguments of a `TargetChange`."""
    fields = {
        _RENAMED_FIELDS.get(name, name): value for name, value in table.given_fields().items() if name != "block_writes"
    }
    if table.signing_secret == "":
        raise Refused("InvalidArgument", "signing_secret cannot be empty; omit the key instead")
    if "bandwidth" in fields:
        fields["bytes_per_s"] = parse_limit(fields.pop("bandwidth"))
    if "addressing" in fields:
        fields["virtual_host"] = fields.pop("addressing") == "virtual"
    return fields


async def _create_target(site: TargetCluster, name: str, table: TargetTable) -> None:
    if table.url is None:
        raise Refused("InvalidArgument", "a new target needs a url")
    new = NewTarget(name=name, blocks=bool(table.block_writes), **_target_change_fields(table))
    await Targets(site.meta, site.sealer, probe_target_features).add(new, site.new_call())


async def _read_block_writes_setting(site: TargetCluster, name: str) -> Fields:
    return {"block_writes": (await site.read(GetTarget(name))).targets[0].blocks}


async def _read_target_settings(site: TargetCluster, name: str) -> Fields:
    [target] = (await site.read(GetTarget(name))).targets
    opened = decrypt_target_destination(target, site.sealer)
    allowed = [one if one == ALL_ACCOUNTS else await site.account_name(one) for one in target.accounts]
    return {
        "url": display_url(target),
        "format": target.format,
        "login": target.user,
        "password": opened.secret,
        "signing_secret": opened.signing_secret,
        "session_token": opened.session_token,
        "certificate": opened.certificate.strip(),
        "ca": target.ca.strip(),
        "allow": tuple(sorted(filter(None, allowed))),
        "region": target.region,
        "bandwidth": format_exact_size(target.bytes_per_s) or "none",
        "addressing": "virtual" if target.virtual_host else "path",
        "allow_loss": target.losses,
    }


async def _write_target_settings(site: TargetCluster, name: str, table: TargetTable) -> None:
    await Targets(site.meta, site.sealer, probe_target_features).change(
        name, TargetChange(**_target_change_fields(table)), site.new_call()
    )


def _target_defaults(_site: TargetCluster, _name: str) -> Fields:
    return {"addressing": "path", "format": "aws"}


_PARTS: list[FieldGroup[TargetTable]] = [
    FieldGroup(_read_block_writes_setting),
    FieldGroup(_read_target_settings, _write_target_settings, only_given=True),
]

TARGETS = ResourceKind(
    "target", TargetTable, "NoSuchTarget", _list_target_names, _create_target, _PARTS, _target_defaults
)
