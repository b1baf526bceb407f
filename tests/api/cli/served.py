"""Commands in this process on a whole cluster that is served in the same one."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial

import trio
from click.testing import CliRunner, Result

from api.cli.main import main
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster, running_cluster

NO_KEYS = {name: "" for name in os.environ if name.startswith(("AWS_", "TRILITH_"))}


def invoke(*words, code=0, env=None, given=None, catch=False) -> Result:
    """Run a command and check its exit code, unless `code` is None. `given` is its standard input."""
    done = CliRunner().invoke(main, [*map(str, words)], given, NO_KEYS if env is None else env, catch)
    assert code in (None, done.exit_code), (words, done.output, done.exception)
    return done


@dataclass(frozen=True)
class Trilith:
    """Runs commands in a thread, with this environment and with `options` after their words."""

    environment: dict[str, str]
    options: tuple[str, ...] = ()

    async def __call__(self, *words: str, code: int | None = 0, given: str | None = None, **more: str) -> Result:
        """As `invoke`, with `more` in the environment."""
        run = partial(invoke, *words, *self.options, code=code, env=self.environment | more, given=given, catch=True)
        return await trio.to_thread.run_sync(run)


def as_root(*options: str, **variables: str) -> Trilith:
    """The command with the root key of a whole cluster."""
    return Trilith(NO_KEYS | {"AWS_ACCESS_KEY_ID": ACCESS, "AWS_SECRET_ACCESS_KEY": SECRET} | variables, options)


@asynccontextmanager
async def commands(stewards: int = 0) -> AsyncIterator[tuple[Trilith, WholeCluster]]:
    """The command, and the cluster that it uses."""
    async with running_cluster(stewards=stewards) as cluster, served(cluster) as access:
        yield as_root(AWS_ENDPOINT_URL=access.endpoint), cluster
