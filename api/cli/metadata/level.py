"""`trilith level`: shows and raises the feature level."""

from collections.abc import Sequence

import click
import trio

from api.cli.options import dir_option, json_option, load_cluster_config
from api.cli.output import print_json, print_message
from api.host.session import run_with_members
from cluster.errors import OutcomeUnknown, Refused, Unavailable, suppress_unavailable
from cluster.feature_level import LEVEL, LEVEL_MIN
from cluster.local.key_wrapping import WRAPPED_NOTICE, is_wrapping_pending, wrap_if_pending
from cluster.master_key import WRAPPING_LEVEL
from metaraft.members.operator import CHANGE_TIMEOUT_S, MemberListing, MembershipClient
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.steward import RaiseLevel
from metaraft.protocol.upgrade import version_numbers
from trilith import __version__

_NEXT_LEVEL = 0
"""The value that `--raise` gets when no level is given, which means the next feature level. No real level is 0, because
the first is 1."""


@click.command()
@click.option(
    "--raise",
    "wanted",
    type=click.IntRange(min=_NEXT_LEVEL),
    is_flag=False,
    flag_value=_NEXT_LEVEL,
    metavar="[LEVEL]",
    help="Raise the level by one, or to LEVEL. Does nothing if LEVEL is already reached.",
)
@dir_option()
@json_option
def level(wanted: int | None, directory: str | None, as_json: bool) -> None:
    """Show the cluster's feature level, and the version that each member runs.

    After you have upgraded all members, raise the level with --raise. This is refused unless all members respond and
    support the next level. If the outcome is unknown, repeat the command with an explicit LEVEL.
    """

    async def act(operator: MembershipClient) -> tuple[int, list[MemberListing]]:
        if wanted is not None:
            await operator.client.wait_for_upgrade(deadline=trio.current_time() + CHANGE_TIMEOUT_S)
        members = await operator.list_members()
        now = max(member.level for member in members)
        if now == 0:  # feature levels start at 1, so level 0 means that no member has responded
            raise Unavailable("NoQuorum", "no member responds")
        if wanted is None:
            return now, members
        target = wanted or now + 1
        for step in range(min(now + 1, target), target + 1):
            await raise_feature_level_to(operator.client, step, members)
        if target <= now:
            print_message(f"nothing was changed, because the cluster has level {now} already")
        return max(now, target), members

    config = load_cluster_config(directory)
    waits = is_wrapping_pending(config)
    now, members = run_with_members(config, act)
    if waits and wanted is not None and now >= WRAPPING_LEVEL:
        with suppress_unavailable("ConfigInUse"):  # an API process is wrapping the keys
            wrap_if_pending(config)
        print_message(f"{WRAPPED_NOTICE}. Then run `trilith cluster-key rotate`, because the drives had the plain key")
    elif waits:
        print_message(f"from level {WRAPPING_LEVEL} on, the master key wraps this host's keys, and each start needs it")
    if as_json:
        print_json({"level": now, "members": [{"name": one.name, "version": one.version or None} for one in members]})
        return
    click.echo(f"level {now}")
    newest = _newest_version(members)
    for member in members:
        older = "" if member.version in ("", newest) else f"  older than {newest}"
        click.echo(f"  {member.name:<12} {member.version or 'does not respond'}{older}")
    if LEVEL_MIN <= now < LEVEL:
        print_message(f"when all hosts run {__version__}, turn on its features: trilith level --raise {LEVEL}")


def _newest_version(members: Sequence[MemberListing]) -> str:
    versions = (__version__, *(member.version for member in members))
    return max(versions, key=version_numbers)


async def raise_feature_level_to(client: MetaClient, level: int, members: Sequence[MemberListing] = ()) -> None:
    """Raise the cluster's feature level to `level`, which must be one above the current level.

    Raises Refused (UnknownLevel) if a member is down or runs an older release; the message lists those members. Also
    raises Unavailable and OutcomeUnknown.
    """
    try:
        await client.commit(RaiseLevel(level), deadline=trio.current_time() + CHANGE_TIMEOUT_S)
    except Refused as error:
        if error.code != "UnknownLevel":
            raise
        if level <= LEVEL:
            for one in (one for one in members if one.version != _newest_version(members)):
                error.message += f"; {one.name} {f'runs {one.version}' if one.version else 'does not respond'}"
            raise
        message = f"level {LEVEL} is the highest of this release, so there is no level {level} to raise the cluster to"
        raise Refused(error.code, message) from error
    except OutcomeUnknown as error:
        message = (
            f"{error.message}. Run `trilith level --raise {level}` to finish; "
            "it does nothing if the level was already raised"
        )
        raise OutcomeUnknown(error.code, message) from error
