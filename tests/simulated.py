"""A plugin that runs each test with the marker `simulated` on a host of `trilith chaos simulate whole`.

Such a test is written as if for real processes. Its processes, threads, sockets and waits follow a seed, so the speed
of the machine has no effect. The test may have parameters that fit into JSON, `tmp_path`, and the fixtures of its
module and of `tests/probe/conftest.py`.

It can have several hosts if it uses `Site` of `tests/driver`. TLS ignores the validity dates of certificates, because
OpenSSL uses the real clock.
"""

import inspect
import json
import os
import shlex
import sys
import tempfile
import zlib
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from importlib import import_module

import pytest
import trio

from chaos.sim.simulate_whole import SeedRequest, simulate
from tests.parts import SIM_SEED

_requests = []


@cache
def _results():
    """All tests of a worker share one simulator, whose start takes longer than most of them. Each gets its own fork."""
    return simulate(iter(_requests.pop, None))


def pytest_sessionfinish():
    _results().close()


def pytest_itemcollected(item):
    if item.get_closest_marker("simulated"):
        item.fixturenames = []  # the simulated host makes them


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    if not pyfuncitem.get_closest_marker("simulated"):
        return None
    first, test_id = os.environ[SIM_SEED], pyfuncitem.nodeid
    parameters = json.dumps(pyfuncitem.callspec.params if hasattr(pyfuncitem, "callspec") else {})
    request = SeedRequest(
        int(first) + zlib.crc32(test_id.encode()),  # runs of equal seeds would wait for each other
        scenario=(f"{__name__}:run_on_host", pyfuncitem.module.__name__, pyfuncitem.originalname, parameters),
        trace=pyfuncitem.config.getoption("capture") == "no",
    )
    _requests[:] = [request]
    try:
        _, result = next(_results())
    except BaseException:
        _results.cache_clear()
        raise
    if result.broken:
        command = f"{SIM_SEED}={first} pytest -s {shlex.quote(test_id)}"
        pytest.fail("\n".join([result.broken, *result.last, f"To repeat it: {command}"]), pytrace=False)
    return True


def run_on_host(drive, module_name, test_name, parameters):
    module, tempfile.tempdir = import_module(module_name), str(drive.folder)
    sys.stdout = sys.stderr  # the simulator's result goes to the standard output
    values = {"tmp_path": drive.folder, **json.loads(parameters)}

    def with_fixtures(function):
        return partial(function, **{name: value_of(name) for name in inspect.signature(function).parameters})

    def value_of(name):
        if name not in values:
            fixture = getattr(module, name, None) or getattr(import_module("tests.probe.conftest"), name)
            make = with_fixtures(inspect.unwrap(fixture))
            values[name] = stack.enter_context(contextmanager(make)()) if inspect.isgeneratorfunction(make) else make()
        return values[name]

    with ExitStack() as stack:
        test = with_fixtures(getattr(module, test_name))
        return trio.run(test) if inspect.iscoroutinefunction(test) else test()
