"""Trilith, an S3-compatible distributed object store: its Python client, stores for tests, and the command.

Our other five packages have common names (`api`, `chaos`, `chunkd`, `cluster`, `metaraft`). So they are installed in
`trilith/lib`, which only Trilith's own processes have on their path. This package imports none of them in a user's
process. Every process of a server imports this module, so its own imports are lazy.
"""

import os
import sys
from importlib import import_module
from pathlib import Path
lazy import gc
lazy import shutil
lazy import signal
lazy import threading

lazy from trilith._client.bucket import Bucket
lazy from trilith._client.client import Client
lazy from trilith._client.downloads import ObjectReader
lazy from trilith._client.results import (
    BucketInfo,
    Change,
    Difference,
    Finding,
    Link,
    ListedObject,
    Object,
    ObjectInfo,
    OperationResult,
    Snapshot,
    Status,
    Version,
    Written,
)
lazy from trilith._client.transaction import Transaction
lazy from trilith._client.uploads import Content
lazy from trilith._errors import (
    AccessDenied,
    Corrupt,
    NotFound,
    OutcomeUnknown,
    PreconditionFailed,
    Refused,
    TrilithError,
    Unavailable,
)
lazy from trilith._local_stores import FixtureServer, LocalCluster

__all__ = [
    "AccessDenied",
    "Bucket",
    "BucketInfo",
    "Change",
    "Client",
    "Content",
    "Corrupt",
    "Difference",
    "Finding",
    "FixtureServer",
    "Link",
    "ListedObject",
    "LocalCluster",
    "NotFound",
    "Object",
    "ObjectInfo",
    "ObjectReader",
    "OperationResult",
    "OutcomeUnknown",
    "PreconditionFailed",
    "Refused",
    "Snapshot",
    "Status",
    "Transaction",
    "TrilithError",
    "Unavailable",
    "Version",
    "Written",
    "__version__",
    "main",
]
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
