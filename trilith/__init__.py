"""Trilith, an S3-compatible distributed object store: the `trilith` command, and `LocalCluster` for Python programs.

Our five packages have common names (`api`, `chaos`, `chunkd`, `cluster`, `metaraft`). So they are installed in
`trilith/lib`, which only Trilith's own processes have on their path. Importing this module imports none of them.
"""

import os
import sys
from importlib import import_module
from pathlib import Path
from typing import Self
lazy import gc
lazy import json
lazy import shutil
lazy import signal
lazy import subprocess
lazy import tempfile
lazy import threading
lazy import time

__all__ = ["LocalCluster", "__version__", "main"]
__version__ = "0.6.0"

_HERE = Path(__file__).absolute().parent
# Falls back to the source tree.
_PACKAGES = str(_HERE / "lib" if (_HERE / "lib").is_dir() else _HERE.parent)

_LOCAL_SETTINGS = """
[timings]  # The only member has no rival in its election, so it need not wait.
election_timeout_min_s = 0.31
election_timeout_max_s = 0.32

[limits]  # The store is small, and must also work in a small or nearly full temporary directory.
free_bytes_min = 67108864
free_percent_min = 0.0
"""


class LocalCluster:
    """A real Trilith cluster in a temporary directory, on free loopback ports, with an empty bucket named `default`.

    It has one metadata member and one disk. Entering the context starts the cluster, or raises RuntimeError with the
    reason. Leaving the context stops the cluster and deletes its data. That also happens when the calling process
    exits, even through `kill -9`.
    """

    endpoint: str
    """The URL of the S3 and REST APIs."""
    operator_endpoint: str
    """The URL of the operator port, which serves the status, the metrics and the web console."""
    access_key: str
    secret_key: str
    directory: Path
    """The cluster's directory, for `trilith COMMAND --dir`."""

    _WAIT_S = 150.0  # timeout for startup and shutdown; after 120 s the supervisor prints what it is waiting for

    def __enter__(self) -> Self:
        if sys.platform != "linux":
            raise RuntimeError("LocalCluster needs Linux: on this system, run the container image `trilith` instead")
        self.directory = Path(tempfile.mkdtemp(prefix="trilith-"))
        with tempfile.TemporaryFile() as output:
            self._process = subprocess.Popen(  # noqa: S603 - runs Trilith's own code
                [sys.executable, "-P", "-c", "import sys, trilith; trilith._serve(sys.argv[1])", self.directory],
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,  # Ctrl-C reaches only the caller, which may need the store while it cleans up
            )
            try:
                if not self._wait_until_ready():
                    output.seek(0)
                    raise RuntimeError(f"the cluster did not start: {output.read().decode(errors='replace').strip()}")
            except BaseException:
                self.__exit__()
                raise
        return self

    def _wait_until_ready(self) -> bool:
        file, deadline = self.directory / "endpoints.json", time.monotonic() + self._WAIT_S
        while not file.exists():
            if self._process.poll() is not None or time.monotonic() > deadline:
                return False
            time.sleep(0.02)
        urls, keys = json.loads(file.read_bytes()), json.loads((self.directory / "credentials.json").read_bytes())
        self.endpoint, self.operator_endpoint = urls["object"], urls["operator"]
        self.access_key, self.secret_key = keys["access_key"], keys["secret_key"]
        if "missing" in urls:
            raise RuntimeError(f"the cluster did not start: {urls['missing']}")
        return True

    def __exit__(self, *_: object) -> None:
        self._process.terminate()
        try:
            self._process.communicate(timeout=self._WAIT_S)
        finally:
            self._process.kill()
            shutil.rmtree(self.directory, ignore_errors=True)


def _serve(directory: str) -> None:
    """Run the supervisor of a `LocalCluster` until SIGTERM, or until the calling process exits and so closes standard
    input."""

    def stop_when_caller_exits() -> None:
        os.read(0, 1)
        os.kill(os.getpid(), signal.SIGTERM)

    # Makes SIGTERM run the `finally` block until the supervisor installs its own handler.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        _add_packages_to_path()
        command = import_module("api.cli.main").main
        shape = ["--members=1", "--chunkds=1", "--apis=1", "--port=0", "--admin-port=0"]
        command(["init", *shape, "--", directory], standalone_mode=False)
        with Path(directory, "cluster.toml").open("a") as config:
            config.write(_LOCAL_SETTINGS)
        threading.Thread(target=stop_when_caller_exits, daemon=True).start()
        command(["up", "--", directory])
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def _serve_tests() -> None:
    """Run the server of the pytest plugin."""
    gc.disable()  # speeds up the imports, which create little garbage
    _add_packages_to_path()
    with import_module("cluster.imports").lazy_imports():  # a test session uses a small part of the server
        import_module("api.testing.empty_stores").main(like_minio=sys.argv[1] == "minio")


def main() -> None:
    """Run the `trilith` command."""
    _add_packages_to_path()
    import_module("api.cli.start").run_command()


def _add_packages_to_path() -> None:
    """Put Trilith's packages first on the import path of this process and of its child processes."""
    sys.path.insert(0, _PACKAGES)
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (_PACKAGES, os.environ.get("PYTHONPATH"))))
