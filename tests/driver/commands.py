"""Runs `trilith`, and waits for conditions."""

import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from tests.polling import TIMEOUT_S

IS_SEEDED = sys.executable == "/simulated/python"
TRILITH = (sys.executable, "-P", "-m", "api.cli.main")

COMMAND_S = 500
"""The deadline of a command. A `join` that replaces a member takes longest."""


class Output(str):
    """A command's `stdout`, followed by its `stderr`. It also has both as attributes, and the `returncode`."""

    __slots__ = ("returncode", "stderr", "stdout")


def trilith(*words, code=0, input="", timeout_s=COMMAND_S, **options):
    """Run a command with the options of `spawn`, and return its `Output`.

    Its exit code must be `code`, or one of a tuple of codes. With None, any exit code is right.
    """
    time.sleep(getattr(options.get("server"), "typing_s", 0))
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with spawn(*words, text=True, **pipes | options) as process:
        try:
            stdout, stderr = (one or "" for one in process.communicate(input, timeout_s))
        finally:
            process.kill()
    output = Output(stdout + stderr)
    output.returncode, output.stdout, output.stderr = process.returncode, stdout, stderr
    assert code is None or output.returncode in (code if isinstance(code, tuple) else (code,)), (
        f"trilith {' '.join(map(str, words))} has ended with code {output.returncode}:\n{output}"
    )
    return output


def spawn(*words, server=None, access=None, key=None, enter=(), env=None, **options):
    """Start a command on a `server`, or else on the test's own host, and return its `Popen`.

    `access` has an endpoint and its key, and `key` is another user's access key and secret. `enter` is a program that
    runs the command, and `env` has additional variables. The other options are those of `Popen`.
    """
    if access:
        words, key = (*words, "--endpoint", access.endpoint), key or (access.access_key, access.secret_key)
    keys = {"AWS_ACCESS_KEY_ID": key[0], "AWS_SECRET_ACCESS_KEY": key[1]} if key else {}
    line, variables = [*enter, *TRILITH, *map(str, words)], {**os.environ, **keys, **(env or {})}
    return (server.popen if server else subprocess.Popen)(line, env=variables, **options)


class Running:
    """A command in the background, with the options of `spawn`. The end of its context stops the command."""

    def __init__(self, *words, **options):
        descriptor, name = tempfile.mkstemp(suffix=".out")
        self._file = Path(name)
        with open(descriptor, "wb") as output:
            self.process = spawn(*words, stdout=output, stderr=subprocess.STDOUT, start_new_session=True, **options)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        try:
            self.stop()
        finally:
            sys.stderr.write(self.said)
            self._file.unlink()

    @property
    def said(self):
        """All that the command has printed so far."""
        return self._file.read_text(errors="replace")

    def wait_for(self, pattern):
        """Wait until the output has a regular expression, and return the match. The command must not end before."""
        wait(lambda: self.process.poll() is not None or re.search(pattern, self.said), timeout_s=COMMAND_S)
        found = re.search(pattern, self.said)
        assert found, (self.process.returncode, self.said)
        return found

    def finish(self, code=0):
        """Wait until the command ends by itself, check its exit code, and return its output."""
        assert self.process.wait(COMMAND_S) == code, (self.process.returncode, self.said)
        return self.said

    def stop(self):
        """Send SIGTERM, and return the exit code."""
        self.process.terminate()
        try:
            return self.process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()
            raise

    def kill(self):
        """Kill the command and its process group."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def wait(look, accept=bool, timeout_s=90 if IS_SEEDED else 240, *, retried=(), pause_s=None):
    """Poll `look` until `accept` accepts its value, and return that value. An error in `retried` is a failed attempt.

    Without a `pause_s` the pauses grow, and virtual time allows longer ones than real time.
    """
    began = time.monotonic()
    while True:
        try:
            if accept(seen := look()):
                return seen
        except retried as error:
            seen = error
        waited_s = time.monotonic() - began
        assert waited_s < timeout_s, seen
        time.sleep(pause_s or (1 + waited_s / 10 if IS_SEEDED else min(0.02 + waited_s / 20, 0.5)))
