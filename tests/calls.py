"""Counts Python calls, for tests that limit the cost of frequent work."""

import itertools
import sys
import threading
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import trio

import api

ROOT = f"{Path(api.__file__).parents[1]}/"
PRODUCT = tuple(f"{ROOT}{package}/" for package in ("api", "chunkd", "cluster", "metaraft", "trilith"))


class TaskCalls(trio.abc.Instrument):
    """Counts the calls that the product makes in the tasks with a name, and in the tasks below them.

    Calls within libraries depend on their versions, and resumptions of coroutines on timing, so neither are counted.
    """

    def __init__(self, task_name):
        self._task_name = task_name
        self.calls = Counter()
        self._thread = None

    def before_task_step(self, task):
        while task is not None and task.name != self._task_name:
            task = task.parent_nursery and task.parent_nursery.parent_task
        self._thread = task and threading.get_ident()

    def after_task_step(self, _task):
        self._thread = None

    def record_start(self, code, _offset):
        if self._thread == threading.get_ident() and sys._getframe(2).f_code.co_filename.startswith(PRODUCT):
            self.calls[code.co_filename.removeprefix(ROOT), code.co_qualname] += 1


@contextmanager
def counting(task_name):
    counter, monitoring, tool = TaskCalls(task_name), sys.monitoring, sys.monitoring.PROFILER_ID
    monitoring.use_tool_id(tool, "calls")
    monitoring.register_callback(tool, monitoring.events.PY_START, counter.record_start)
    monitoring.set_events(tool, monitoring.events.PY_START)
    trio.lowlevel.add_instrument(counter)
    try:
        yield counter.calls
    finally:
        trio.lowlevel.remove_instrument(counter)
        monitoring.set_events(tool, 0)
        monitoring.free_tool_id(tool)


def by_file(calls):
    lines = []
    for file, group in itertools.groupby(sorted(calls), key=lambda function: function[0]):
        counts = {name: calls[file, name] for _, name in group}
        lines.append(f"{sum(counts.values()):4} {file}: {counts}")
    return "\n".join(sorted(lines, reverse=True))
