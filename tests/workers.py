"""A pytest plugin that selects the tests of the chosen parts, and distributes them among the workers of xdist.

All tests wait in one queue, the longest first. A worker gets all tests of a file, so that the fixtures of a module,
often a cluster, are created once. If the queue has both kinds of parts, two workers in five run only the computing
tests, at a low priority. They use the time in which the tests of real processes wait, and hardly delay those.

Importing all test files takes longer than the quick tests of a worker. So for the quick parts each worker collects
and runs its own share of the files, and there is no queue.
"""

import json
import os
import shutil
import tempfile
import zlib
from pathlib import Path
from random import Random

import pytest
from xdist.scheduler import EachScheduling, LoadScopeScheduling

from tests.parts import COMPUTING, IN_PROCESS, PARTS, SIM_SEED, SLOW_FILES, WAITING, parts_of

NICENESS = 5
"""Chosen: such a worker has a third of the usual weight, so it still meets the deadlines of `tests/polling.py`."""

_LONGEST = (
    "tests/clients",
    *(f"tests/probe/test_{name}.py" for name in ("backup", "faults", "rolling_upgrade", "joining_hosts", "upgrade")),
    *(f"tests/probe/test_{name}.py" for name in ("runbook", "coded_hosts", "members", "steward", "notifications")),
    *(f"tests/probe/test_{name}.py" for name in ("server_folders", "recovery", "encryption", "salvage")),
    "tests/metaraft/server/test_member_processes.py",
    "tests/metaraft/direct/test_reader.py",
    "tests/test_large_pages.py",
    "tests/laptop",
    "tests/probe",
    "tests/chaos/sim",
)
"""The order within a part."""

_PLAN = pytest.StashKey[Path]()
"""The workers write each test's group to this file, because the controller learns only the ids from xdist."""


def pytest_addoption(parser):
    parser.addoption("--part", choices=PARTS, action="append", default=[], help="run this part (tests/parts.py)")


def pytest_configure(config):
    if _is_divided(config):
        config.option.maxworkerrestart = "0"  # a new worker would have no share, so a crash ends the run
    if worker := getattr(config, "workerinput", None):
        config.stash[_PLAN] = Path(worker["plan"])
        if _only_computes(config, worker["workerid"], worker["workercount"]):
            os.nice(NICENESS)
    elif config.getoption("numprocesses", None):
        config.stash[_PLAN] = Path(folder := tempfile.mkdtemp(prefix="trilith-plan-"), "groups.json")
        config.add_cleanup(lambda: shutil.rmtree(folder))


def pytest_configure_node(node):
    node.workerinput["plan"] = str(node.config.stash[_PLAN])


def pytest_ignore_collect(collection_path, config):
    if not collection_path.match("test_*.py"):
        return None
    name = str(collection_path.relative_to(config.rootpath))
    if config.option.part and not any(_may_have(part, name, collection_path) for part in config.option.part):
        return True
    if _is_divided(config) and (worker := getattr(config, "workerinput", None)):
        return worker["workerid"] != f"gw{zlib.crc32(name.encode()) % worker['workercount']}" or None
    return None


def _may_have(part, name, file):
    """Whether a file can have tests of a part. The answer is cheaper than the file's import."""
    match part:
        case "quick":
            return name not in SLOW_FILES
        case "slow" if name in SLOW_FILES:
            return True
        case "slow" | "guarantees" | "alone" | "bench":
            return f"mark.{part.removesuffix('s')}" in file.read_text()
    return True


def pytest_collection_modifyitems(config, items):
    """Without a part, all checks run. Searches and benchmarks then run only if `-m` chooses them."""
    chosen = config.option.part or [part for part in PARTS if config.option.markexpr or part not in ("soak", "bench")]
    for item in items:
        item.part = next((part for part in parts_of(item) if part in chosen), None)
    items[:] = [item for item in items if item.part]
    if chosen == ["soak"]:  # each round begins elsewhere, because few rounds reach their end
        items.sort(key=lambda item: Random(f"{os.environ[SIM_SEED]} {_group_of(item)}").random())
    elif config.option.part:
        items.sort(key=lambda item: [PARTS.index(item.part), *(not item.nodeid.startswith(one) for one in _LONGEST)])
    if hasattr(config, "workerinput") and not _is_divided(config):
        draft = config.stash[_PLAN].with_name(config.workerinput["workerid"])
        draft.write_text(json.dumps({item.nodeid: _group_of(item) for item in items}))
        draft.replace(config.stash[_PLAN])


def pytest_xdist_make_scheduler(config, log):
    """Regardless of `--dist`, and in the order of the collection."""
    config.option.loadscopereorder = False
    return (_OwnShare if _is_divided(config) else _Queue)(config, log)


def _is_divided(config):
    return bool(config.option.part) and {*config.option.part} <= {*IN_PROCESS} and not config.option.file_or_dir


def _only_computes(config, worker_id, count):
    has_both = all({*kind} & {*config.option.part} for kind in (WAITING, COMPUTING))
    return has_both and int(worker_id.removeprefix("gw")) < count * 2 // 5


def _group_of(item):
    """The tests of a group run on one worker. Tests under a seed share no fixture, so each is a group."""
    own = parts_of(item)[0]
    if own in ("simulated", "models") or (own == "soak" and "probe" not in item.keywords):
        name = item.nodeid
    elif item.part == "guarantees" and item.nodeid.startswith("tests/clients/"):  # these few share their cluster
        name = "tests/clients"
    else:
        name = item.nodeid.partition("::")[0]
    return f"{'computing' if item.part in COMPUTING else 'waiting'} {name}"


class _Queue(LoadScopeScheduling):
    """Gives a worker the first group that it may run."""

    def schedule(self):
        self._groups = json.loads(self.config.stash[_PLAN].read_text())
        super().schedule()
        for node in self.nodes:  # a worker that replaces a crashed one may have got a single test
            self._reschedule(node)

    def _split_scope(self, nodeid):
        return self._groups[nodeid]

    def _reschedule(self, node):
        """A worker holds its last test back until it knows the next one."""
        if node in self.registered_collections and self._pending_of(self.assigned_work[node]) <= 1:
            super()._reschedule(node)

    def _assign_work_unit(self, node):
        others = [one for one in self.nodes if not one.shutting_down and not self._only_computes(one)]
        if others and self._only_computes(node):
            if not (group := next((one for one in self.workqueue if one.startswith("computing")), None)):
                node.shutdown()
                return
            self.workqueue.move_to_end(group, last=False)
        if self.workqueue:
            super()._assign_work_unit(node)

    def _only_computes(self, node):
        return _only_computes(self.config, node.gateway.id, self.numnodes)

    def remove_node(self, node):
        """Returns the test in which the worker has crashed. Only the tests after it return to the queue."""
        groups = self.assigned_work.pop(node)
        crashed, *left = [test for tests in groups.values() for test, done in tests.items() if not done] or [None]
        for test in left:
            self.workqueue.setdefault(self._groups[test], {})[test] = False
        return crashed


class _OwnShare(EachScheduling):
    """Lets each worker run the tests that it has collected."""

    def schedule(self):
        session = self.config.pluginmanager.get_plugin("session")
        session.testscollected = sum(map(len, self.node2collection.values()))  # for the progress in percent
        super().schedule()
