"""The port for other machines, where the process has that port open already."""

from functools import partial
from types import SimpleNamespace

import pytest
import trio
from msgspec.structs import replace
from trio.testing import wait_all_tasks_blocked

from api.runtime.server.public_port import open_public_port, public_port_error
from api.runtime.workers.states import WorkerStates
from cluster.config import S3Config
from cluster.host_files import COPY_FILE
from tests.chunkd.daemon import make_config


@pytest.mark.parametrize("name", ["object", "operator"])
@pytest.mark.parametrize("has_tls", [False, True])
async def test_plain_http_in_place_of_https_is_reported_and_blocks_no_restart(tmp_path, has_tls, name):
    (tmp_path / COPY_FILE).touch()
    config, workers = (
        replace(make_config(tmp_path), s3=S3Config(public_listen="0.0.0.0")),
        WorkerStates(),
    )
    local = SimpleNamespace(getsockname=lambda: ("0.0.0.0", 9000))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(partial(open_public_port, config, workers, name, local, has_tls=has_tls))
        await wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    assert any("plain HTTP" in state.error for state in workers.states) != has_tls
    assert not public_port_error(workers)
