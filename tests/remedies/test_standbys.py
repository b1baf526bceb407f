"""The remedies for a site that has lost contact with the other site."""

from tests.driver.standbys import start_pair, wait_until_caught_up
from tests.remedies.cases import repairs


@repairs("standbys", "serves no clients until it hears from the standby", "standby skip")
def test_a_primary_starts_without_its_standby(site):
    first, second = start_pair(site)
    second.running.stop()
    first.running.stop()
    site.launch(first)
    first.running.wait_for("standby skip")
    site.follow("--yes")
    site.put("k")
    site.launch(second)
    wait_until_caught_up(second)


@repairs("standbys", "the old primary is not fenced", "standby remove")
def test_the_old_primary_is_gone_for_good(site):
    first, second = start_pair(site)
    first.running.stop()
    second.run("standby", "promote", "--force", "--yes")
    second.run("resume", "--yes")
    site.servers = [second]
    site.follow()
