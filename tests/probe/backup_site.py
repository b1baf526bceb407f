"""A cluster for tests that back it up and restore it."""

from chaos.harness.local_cluster import LocalCluster
from tests.probe.conftest import Http


class Site(LocalCluster):
    """A cluster with an HTTP client and checked commands."""

    @property
    def http(self) -> Http:
        """An HTTP client with the root key."""
        return Http(self.access())

    def trilith(self, *arguments: object, code: int = 0) -> str:
        """Run a command, check its exit code, and return its output."""
        done = self.command(*map(str, arguments), check=False)
        assert done.returncode == code, (arguments, done, self.logs())
        return done.stdout
