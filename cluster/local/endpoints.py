"""`endpoints.json`: the URLs of a folder's cluster. The file exists from the end of its start until it stops.

It names the identity of its folder, so that commands on a copy do not reach the original.
"""

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.config import FILE_NAME
from cluster.disk import write_file
from cluster.errors import Refused, Unavailable
from cluster.local.hints import start
from cluster.local.waiting import describe_wait
from cluster.work_folder import identity_of, is_supervised, live_folder

ENDPOINTS_FILE = "endpoints.json"

STARTING_FILE = "starting"
"""In the folder of the roles' pid files. The health checks fail while it exists, because a start is creating
buckets. A takeover from MinIO writes its progress there."""

FAILED_FILE = "failed"
"""In the same folder. All health checks fail while it exists, because the host cannot serve without an operator."""


class Missing(msgspec.Struct, frozen=True):
    """Why a host has not become ready: a sentence for each of its `nodes` that fails, and one about the `cluster`."""

    serves: bool
    nodes: dict[str, str]
    cluster: str = ""
    waits_for_hosts: bool = False


class Endpoints(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """URLs of the object port and of the operator port; empty on a host without an API."""

    object: str
    operator: str
    missing: Missing | None = None


def write_endpoints(directory: Path, endpoints: Endpoints) -> None:
    """Publish the cluster's URLs."""
    values = msgspec.to_builtins(endpoints) | {"folder": identity_of(directory)}
    write_file(directory / ENDPOINTS_FILE, msgspec.json.format(msgspec.json.encode(values)) + b"\n")


def is_copy(directory: Path) -> bool:
    """Whether the folder has the endpoints of another one. Older releases name no folder, so there the lock decides."""
    with suppress(OSError, ValueError, msgspec.DecodeError):
        values = msgspec.json.decode((directory / ENDPOINTS_FILE).read_bytes(), type=dict[str, object])
        return values.get("folder") != identity_of(directory) and not is_supervised(directory)
    return False


def read_endpoints(directory: Path, *, needs_api: bool = True) -> Endpoints:
    """The URLs of the cluster in `directory`. Raises Unavailable (NotRunning, NoApiHere), Refused (BadEndpoints)."""
    directory = live_folder(directory)
    file = directory / ENDPOINTS_FILE
    try:
        found = msgspec.json.decode(file.read_bytes(), type=Endpoints)
        if is_copy(directory):
            raise FileNotFoundError(file)
    except FileNotFoundError:
        others = "--dir FOLDER names one in another folder, and --endpoint URL one on another host"
        others += " (`trilith login URL` remembers it)"
        message = f"no cluster is ready in {directory}; {start(directory)} starts one, {others}"
        if not os.path.exists(directory / FILE_NAME):  # the folder is more likely wrong than the cluster missing
            message = f"{directory} has no cluster. {others}. Only to create a new one, run {start(directory)}"
        raise Unavailable("NotRunning", describe_wait(directory) or message) from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Refused("BadEndpoints", f"{file} was not written by `trilith up`: {error}") from error
    if needs_api and not found.operator:
        raise Unavailable(
            "NoApiHere", "no API of the cluster runs on this host; name one by --endpoint URL, or run this on its host"
        )
    return found
