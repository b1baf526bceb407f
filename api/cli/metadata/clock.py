"""`trilith clock`: shows the times that the cluster uses for object retention and expiry, and lets an operator confirm
that the wall clock is correct."""

import click
import trio

from api.cli.options import dir_option, json_option, load_cluster_config, yes_option
from api.cli.output import confirm, print_json, print_message
from api.host.session import run_with_members
from api.runtime.http.timestamps import iso_time_in_seconds
from metaraft.members.operator import CHANGE_TIMEOUT_S, MembershipClient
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
    trusts a synchronized clock automatically after a downtime of up to ten days. With the setting
    clock.trust_synchronized, all downtime counts once the clock is synchronized. `timedatectl` shows whether it is.

    Schedules, scrubs, garbage collection and expiring keys always count a downtime. The time since a restored backup is
    a downtime too. Objects that were written under a wrong clock keep their dates, but lifecycle rules use their true
    age, unless the calendar reaches such a date first. A default retention lasts for its entire period, and at least
    until the date that it shows. A host without a time daemon also needs --confirm after its clock was set back. On
    such a host, a retention for which a client has set a date ends late by all downtime since the last confirmation.
    Without clock.trust_synchronized, a time server that is ahead can shorten only a retention for which a client sets a
    date meanwhile.
    """
    config = load_cluster_config(directory)
    found = run_with_members(config, _refresh_and_read_clock)
    if confirms:
        if not yes:
            print_message(f"the cluster's clock shows {iso_time_in_seconds(found.wall_ms)}")
            print_message("all retention up to that time will end, and lifecycle rules will delete what is due by then")
            confirm()
        found = run_with_members(
            config, lambda operator: _refresh_and_read_clock(operator, ConfirmClock(found.wall_ms))
        )
    times = {"clock": iso_time_in_seconds(found.wall_ms), "passed": iso_time_in_seconds(found.trusted_now_ms)}
    times["expiry"] = iso_time_in_seconds(found.expiry_clock.trusted_now_ms)
    if as_json:
        print_json(times | {"unconfirmed_s": found.unconfirmed_wall_offset_ms // 1000})
        return
    click.echo(f"clock   {times['clock']}")
    click.echo(f"passed  {times['passed']} (the time used for object retention)")
    click.echo(f"expiry  {times['expiry']} (the time used for object expiry)")
    if found.unconfirmed_wall_offset_ms:
        click.echo(found.untrusted_clock_advice)


async def _refresh_and_read_clock(operator: MembershipClient, first: ConfirmClock | None = None) -> Clock:
    """Commit the command `first` (or a no-op) to the Raft log, which brings the cluster's clock up to date, and return
    the clock."""
    deadline = trio.current_time() + CHANGE_TIMEOUT_S
    await operator.client.commit(first or Touch(), deadline=deadline)
    found = (await operator.client.read(GetSpace(), deadline=deadline)).space.clock
    assert found is not None, "a commit sets the clock"
    return found
