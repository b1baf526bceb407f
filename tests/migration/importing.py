"""Runs `trilith import` from a MinIO into the cluster in a folder."""

import json
import os
import re
import subprocess
from contextlib import contextmanager
from datetime import datetime

from tests.driver import TRILITH
from tests.migration.stores import ROOT


def _environ(state):
    keys = {"SOURCE_ACCESS_KEY_ID": ROOT[0], "SOURCE_SECRET_ACCESS_KEY": ROOT[1]}
    return os.environ | keys | {"XDG_STATE_HOME": str(state)}


def run_import(cluster, *words, exit_code=0, variables=None):
    """The report. The record is beside the cluster's folder. The `exit_code` None accepts an incomplete import too,
    and a function derives the code from the report."""
    line = [*TRILITH, "import", *words, "--dir", cluster, "--json"]
    environ = _environ(cluster.parent) | (variables or {})
    done = subprocess.run(line, env=environ, capture_output=True, text=True, check=False)
    if callable(exit_code):
        assert done.stdout, done.stderr
        exit_code = exit_code(json.loads(done.stdout))
    assert done.returncode in ((0, 8) if exit_code is None else (exit_code,)), done.stdout + done.stderr
    return json.loads(done.stdout)


@contextmanager
def following(cluster, url, state):
    """Run `--follow`. Yields a function that waits for a verdict as of a later time, which must be "equal", and returns
    the output until then."""

    def await_equal():
        began, said = datetime.now().astimezone(), ""
        for text in process.stderr:
            said += text
            if found := re.search(r" as of (\d+):(\d+):(\d+)", text):
                as_of = began.replace(hour=int(found[1]), minute=int(found[2]), second=int(found[3]), microsecond=0)
                if (as_of - began).total_seconds() % 86400 < 43200:  # later, also across midnight
                    assert "equal to the source as of" in text, said + process.stderr.readline()
                    return said
        raise AssertionError(said)

    line = [*TRILITH, "import", "s3", url, "--follow", "--dir", cluster]
    with subprocess.Popen(line, env=_environ(state), stderr=subprocess.PIPE, text=True) as process:
        try:
            yield await_equal
        finally:
            process.kill()
