"""Commands in this process on a whole cluster that is served in the same one."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import trio
from click.testing import CliRunner, Result

from api.cli.main import main
from metaraft.rows.schema import LEVEL
from tests.api.served_cluster import served
from tests.api.whole_cluster import WholeCluster, running_cluster

NO_KEYS = {name: "" for name in os.environ if name.startswith(("AWS_", "TRILITH_"))}


@dataclass(frozen=True)
class Trilith:
    """Runs commands with the root key of a cluster in the environment."""

    environment: dict[str, str]

    async def __call__(self, *words: str, code: int = 0, **more: str) -> Result:
        """Run a command, with `more` in its environment, and check its exit code."""
        environment = self.environment | more
        done = await trio.to_thread.run_sync(lambda: CliRunner().invoke(main, words, env=environment))
        assert done.exit_code == code, (words, done.output, done.exception)
        return done


@asynccontextmanager
async def commands(stewards: int = 0, level: int = LEVEL) -> AsyncIterator[tuple[Trilith, WholeCluster]]:
    """The command, and the cluster that it uses."""
    async with running_cluster(stewards=stewards, level=level) as cluster, served(cluster) as access:
        environment = {
            "AWS_ENDPOINT_URL": access.endpoint,
            "AWS_ACCESS_KEY_ID": access.access_key,
            "AWS_SECRET_ACCESS_KEY": access.secret_key,
        }
        yield Trilith(NO_KEYS | environment), cluster
