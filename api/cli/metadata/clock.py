"""`trilith clock`: shows the times that the cluster uses for object retention and expiry, and lets an operator confirm
that the wall clock is correct."""

import click
import trio

from api.cli.options import config_of, dir_option, json_option, yes_option
from api.cli.output import confirm, print_json, say
from api.host.session import operate_members
from api.runtime.http.timestamps import iso_second
from cluster.errors import Refused
from metaraft.members.operator import CHANGE_S, Operator
from metaraft.protocol.clock import Clock
from metaraft.protocol.commands.steward import ConfirmClock, Touch
from metaraft.protocol.queries.chunks import GetSpace


@click.command()
@click.option("--confirm", "confirms", is_flag=True, help="Confirm that the cluster's clock is correct.")
@yes_option
@json_option
@dir_option()
def clock(confirms: bool, yes: bool, as_json: bool, directory: str | None) -> None:
    """Show the times that the cluster uses to end object retention and to expire objects.

    Time that passed while the whole cluster was down does not count towards retention, because the cluster cannot
    distinguish downtime from a wrong clock. Check the clock, then use --confirm to make that time count. Object expiry
    trusts a synchronized clock automatically after a downtime of up to ten days.
    """
    config = config_of(directory)
    found = operate_members(config, _read)
    if confirms:
        if not yes:
            say(f"the cluster's clock shows {iso_second(found.wall_ms)}")
            say("all retention up to that time will end, and lifecycle rules will delete what is due by then")
            confirm()
        found = operate_members(config, lambda operator: _read(operator, ConfirmClock(found.wall_ms)))
    facts = {"clock": iso_second(found.wall_ms), "passed": iso_second(found.passed_ms)}
    facts["expiry"] = iso_second(found.for_expiry.passed_ms)
    if as_json:
        print_json(facts | {"unconfirmed_s": found.unconfirmed_ms // 1000})
        return
    click.echo(f"clock   {facts['clock']}")
    click.echo(f"passed  {facts['passed']} (the time used for object retention)")
    click.echo(f"expiry  {facts['expiry']} (the time used for object expiry)")
    if found.unconfirmed_ms:
        click.echo(found.advice)


async def _read(operator: Operator, first: ConfirmClock | None = None) -> Clock:
    """Commit `first` (or a no-op) to bring the cluster's clock up to date, and return the clock."""
    deadline = trio.current_time() + CHANGE_S
    await operator.client.commit(first or Touch(), deadline=deadline)
    found = (await operator.client.read(GetSpace(), deadline=deadline)).space.clock
    if found is None:
        raise Refused("NotImplemented", "this command needs feature level 3 or higher; run `trilith level --raise`")
    return found
