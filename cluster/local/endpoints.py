"""`endpoints.json`, which holds the URLs of the cluster in a folder. It exists only while the cluster is up.

The file records the identity of its folder, so that commands that run on a copy do not reach the original cluster.
"""

import os
from contextlib import suppress
from pathlib import Path

import msgspec

from cluster.config import FILE_NAME
from cluster.disk import write_file
from cluster.errors import Refused, Unavailable
from cluster.local.hints import start_command
from cluster.local.waiting import describe_autojoin_wait
from cluster.work_folder import folder_identity, work_folder_if_running

ENDPOINTS_FILE = "endpoints.json"

STARTING_FILE = "starting"
"""A marker file next to the pid files that makes the health checks fail while a start is creating buckets.

An import of MinIO's data (a takeover) writes its progress to this file.
"""

STEPS_DEFERRED_FILE = "steps-deferred"
"""A marker file next to the pid files that makes the health checks for writes fail. A host that could not serve at its
start, such as one that waits for its standbys, has it until it has created its buckets."""

FAILED_FILE = "failed"
"""A marker file next to the pid files that makes all health checks fail, because the host needs an operator."""


class NotReadyReasons(msgspec.Struct, frozen=True):
    """The reasons why a host has not become ready: a message for each failing node, and one for the cluster."""

    serves: bool
    nodes: dict[str, str]
    cluster: str = ""
    waits_for_hosts: bool = False


class Endpoints(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """URLs of the object port and of the operator port; empty on a host without an API. `missing` says why the
    host is not ready."""

    object: str
    operator: str
    missing: NotReadyReasons | None = None


def write_endpoints(directory: Path, endpoints: Endpoints) -> None:
    """Write the cluster's URLs to `endpoints.json`."""
    values = msgspec.to_builtins(endpoints) | {"folder": folder_identity(directory)}
    write_file(directory / ENDPOINTS_FILE, msgspec.json.format(msgspec.json.encode(values)) + b"\n")


def is_copied_folder(directory: Path) -> bool:
    """Return whether the folder is a copy of a running cluster's folder, judging by the folder path in its
    `endpoints.json`."""
    with suppress(OSError, ValueError, msgspec.DecodeError):
        values = msgspec.json.decode((directory / ENDPOINTS_FILE).read_bytes(), type=dict[str, object])
        return values.get("folder") != folder_identity(directory)
    return False


def read_endpoints(directory: Path, *, needs_api: bool = True) -> Endpoints:
    """Return the URLs of the cluster in `directory`.

    Raises Unavailable (NotRunning) if the cluster is not up, Unavailable (NoApiHere) if this host has no API process,
    and Refused (BadEndpoints) if the file is invalid.
    """
    directory = work_folder_if_running(directory)
    file = directory / ENDPOINTS_FILE
    try:
        found = msgspec.json.decode(file.read_bytes(), type=Endpoints)
        if is_copied_folder(directory):
            raise FileNotFoundError(file)
    except FileNotFoundError:
        others = "--dir FOLDER selects a cluster in another directory, and --endpoint URL selects one on another host"
        others += " (`trilith login URL` saves that URL)"
        message = f"no cluster is ready in {directory}; {start_command(directory)} starts one, {others}"
        # A mistyped folder path is more likely than a cluster that has not been created yet.
        if not os.path.exists(directory / FILE_NAME):
            message = (
                f"{directory} has no cluster. {others}. To create a new cluster instead, run {start_command(directory)}"
            )
        raise Unavailable("NotRunning", describe_autojoin_wait(directory) or message) from None
    except NotADirectoryError:
        raise Refused("BadFolder", f"{directory} is not a directory; give the folder of a cluster") from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Refused("BadEndpoints", f"{file} was not written by `trilith up`: {error}") from error
    if needs_api and not found.operator:
        raise Unavailable(
            "NoApiHere",
            "no API process runs on this host; specify another host with --endpoint URL, or run this command there",
        )
    return found
