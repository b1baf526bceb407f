"""The feature level, raised by its number."""

import contextlib
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from api.cli.metadata.level import raise_feature_level_to
from cluster.errors import OutcomeUnknown, Refused
from cluster.feature_level import LEVEL
from cluster.identity import OPERATOR_NAME
from cluster.local.create import ClusterOptions, initialize_cluster
from cluster.local.restored import RESTORED_FILE
from metaraft.protocol.client import MetaClient
from metaraft.protocol.command_and_query import Command
from metaraft.protocol.results import Result
from metaraft.storage.database import Store
from metaraft.storage.member_folder import initial_membership, store_directory
from tests.metaraft.cluster import cluster_folder, identity, members_of
from trilith import __version__


class Unsure(MetaClient):
    """A client whose responses are lost."""

    async def commit(self, command: Command, **options: Any) -> Result:
        await super().commit(command, **options)
        raise OutcomeUnknown("LeadershipLost", "it may have happened")


@pytest.mark.slow
async def test_after_an_unknown_outcome_the_level_is_not_raised_twice() -> None:
    with cluster_folder(members=1) as config:
        async with members_of(config) as (_, client), trio.open_nursery() as nursery:
            unsure = Unsure(config, identity(config, OPERATOR_NAME))
            await nursery.start(unsure.run)
            with pytest.raises(OutcomeUnknown, match=f"`trilith level --raise {LEVEL}` to finish"):
                await raise_feature_level_to(unsure, LEVEL)
            command = [sys.executable, "-P", "-m", "api.cli.main", "level", "--dir", config.base]
            for named in ([str(LEVEL)], []):
                options = {"check": False, "capture_stdout": True, "capture_stderr": True}
                done = await trio.run_process([*command, "--raise", *named], **options)
                assert (b"nothing was changed" in done.stderr) == bool(named)
                assert done.stdout.startswith(f"level {LEVEL}\n".encode()) == bool(named)
                assert done.returncode == (0 if named else 1)  # no program knows the next one
            assert {status.level for status in await client.status()} == {LEVEL}
            nursery.cancel_scope.cancel()


async def test_a_refusal_names_the_members_that_are_old_or_down():
    async def commit(*_, **__):
        raise Refused("UnknownLevel", "unknown")

    versions = {"meta-1": __version__, "meta-2": "0.3.0", "meta-3": ""}
    members = [SimpleNamespace(name=name, version=version) for name, version in versions.items()]
    with pytest.raises(Refused) as refused:
        await raise_feature_level_to(SimpleNamespace(commit=commit), LEVEL, members)
    assert refused.value.message == "unknown; meta-2 runs 0.3.0; meta-3 does not respond"


@pytest.mark.probe
def test_all_members_of_a_new_cluster_start_at_the_highest_level_with_equal_rows(tmp_path: Path) -> None:
    config = initialize_cluster(tmp_path / "new", ClusterOptions(members=3, chunkds=1))
    assert not config.path(RESTORED_FILE).exists()
    facts = []
    for member in config.member:
        directory = store_directory(config, member)
        store = Store.open(
            directory, cluster_id=config.cluster_id, limits=config.limits, initial_membership=initial_membership(config)
        )
        with contextlib.closing(store):
            facts.append((store.summarize().level, store.summarize().set_hash))
    assert facts == [(LEVEL, facts[0][1])] * 3
