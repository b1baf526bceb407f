"""A task runs in a process of its own, and its caller gets the task's error as a value."""

import sys
from types import SimpleNamespace

import pytest

from api.runtime.workers.tasks import ReplaceNode, run_task_in_subprocess
from cluster.errors import Refused, Unavailable
from tests.api.refusals import raises_code


@pytest.mark.slow
async def test_the_error_of_a_task_keeps_its_code(tmp_path):
    with raises_code(Refused, "BadConfig"):
        await run_task_in_subprocess(SimpleNamespace(base=str(tmp_path)), ReplaceNode("chunk-1"))


async def test_a_crash_of_a_task_is_reported_with_its_output(tmp_path, monkeypatch):
    (crashing := tmp_path / "python").write_text("#!/bin/sh\necho out of memory >&2\nkill -KILL $$\n")
    crashing.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(crashing))
    with pytest.raises(Unavailable, match="code -9: out of memory"):
        await run_task_in_subprocess(SimpleNamespace(base=str(tmp_path)), ReplaceNode("chunk-1"))
