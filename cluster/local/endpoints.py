"""`endpoints.json`: the URLs of a folder's cluster. The file exists from the end of its start until it stops."""

import shlex
from pathlib import Path

import msgspec

from cluster.disk import write_file
from cluster.errors import Refused, Unavailable

ENDPOINTS_FILE = "endpoints.json"

STARTING_FILE = "starting"
"""In the folder of the roles' pid files. The health checks fail while it exists, because a start is creating
buckets."""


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
    write_file(directory / ENDPOINTS_FILE, msgspec.json.format(msgspec.json.encode(endpoints)) + b"\n")


def read_endpoints(directory: Path, *, needs_api: bool = True) -> Endpoints:
    """The URLs of the cluster in `directory`. Raises Unavailable (NotRunning, NoApiHere), Refused (BadEndpoints)."""
    file = directory / ENDPOINTS_FILE
    try:
        found = msgspec.json.decode(file.read_bytes(), type=Endpoints)
    except FileNotFoundError:
        raise Unavailable(
            "NotRunning",
            f"no cluster is ready in {directory}; `trilith up {shlex.quote(str(directory))}` starts one, "
            "--dir FOLDER names one in another folder, and --endpoint URL one on another host "
            "(`trilith login URL` remembers it)",
        ) from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Refused("BadEndpoints", f"{file} was not written by `trilith up`: {error}") from error
    if needs_api and not found.operator:
        raise Unavailable(
            "NoApiHere", "no API of the cluster runs on this host; name one by --endpoint URL, or run this on its host"
        )
    return found
