"""The remedy for the changes that a forced promotion has lost."""

from tests.driver.standbys import start_pair
from tests.remedies.cases import repairs


@repairs("standbys", "a forced promotion has lost changes", "standby lost")
def test_a_forced_promotion_has_lost_a_new_user(site):
    first, second = start_pair(site)
    second.set_link(is_up=False)
    first.run("user", "add", "late")
    second.run("standby", "promote", "--force", "--yes")
    site.servers[:] = [second]
    second.set_link(is_up=True)
    assert "AddUser late" in site.follow("--yes")
    second.run("resume", "--yes")
