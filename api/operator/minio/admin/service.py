"""`mc admin service`. Only the API processes are restarted, because members and chunk daemons use no MinIO settings."""

import os
import signal
import socket
from pathlib import Path

import trio

from api.operator.minio.admin.request import AdminRequest, Route, Routes
from api.operator.minio.config.guards import refuse_unsupported_protections
from api.operator.minio.config.settings import settings_from_variables
from api.operator.minio.config.stored import read_startup_variables
from api.operator.minio.config.targets import targets_from_variables
from api.operator.minio.config.variables import MinioVariables
from cluster.config import Config
from cluster.errors import Refused
from cluster.identity import file_version
from cluster.local.hosts import is_reachable_by_other_hosts
from cluster.process import find_process_by_pid_file
from cluster.work_folder import PID_FILE, RUN_NAME

_SIGNAL_WAIT_S = 0.3
"""How long to wait after sending a signal, so that the other processes act on it before the caller's next request."""


async def restart_api_processes(config: Config) -> None:
    """Restart this host's API processes immediately, keeping their ports open (`api.runtime.server.kept_ports`).

    Requests in progress are completed.
    """
    for api in config.api:
        if process := find_process_by_pid_file(config.path(config.run) / f"{api.name}.pid"):
            process.send_signal(signal.SIGURG)
    await trio.sleep(_SIGNAL_WAIT_S)


async def _handle_service_action(admin: AdminRequest) -> object:
    action, config = admin.query.get("action", [""])[0], admin.parts.config
    await admin.authorize_admin_action("" if action == "stop" else "trilith:Restart")
    if action not in ("restart", "stop", "unfreeze") or (action == "stop" and is_reachable_by_other_hosts(config)):
        raise Refused(
            "NotImplemented",
            f"This cluster cannot {action[:20]} through the admin API; to stop a host, run `trilith down` on it.",
        )
    if (supervisor := find_process_by_pid_file(Path(config.base, RUN_NAME, PID_FILE))) is None:
        raise Refused(
            "NotImplemented", "This process has no supervisor; stop or restart it with the tool that started it."
        )
    is_dry = admin.query.get("dry-run") == ["true"]
    if not is_dry and action != "unfreeze":
        if action == "stop" or _have_variable_files_changed():
            supervisor.send_signal(signal.SIGTERM if action == "stop" else signal.SIGUSR2)
            await trio.sleep(_SIGNAL_WAIT_S)
        else:
            await restart_api_processes(config)
    return {"action": action, "dryRun": is_dry, "results": [{"host": socket.gethostname()}]}


def _have_variable_files_changed() -> bool:
    """Return whether a file of variables has changed, so that `trilith server` needs a full restart to read it.

    Raises Refused (BadConfig) if the server could not start with the changed file.
    """
    changed = [file for file, version in read_startup_variables().files.items() if file_version(Path(file)) != version]
    for file in changed:
        if not os.access(file, os.R_OK):
            raise Refused("BadConfig", f"the server cannot reread {file}; restart its service or container instead")
    try:
        if changed:  # validate the changed variables before restarting: a failed start would leave the server stopped
            settings_from_variables(variables := MinioVariables(os.environ))
            targets_from_variables(variables)
            refuse_unsupported_protections(variables)
    except OSError as error:
        raise Refused("BadConfig", f"the server was not restarted, because it would fail to start: {error}") from error
    return bool(changed)


ROUTES: Routes = {"POST service": Route(_handle_service_action)}
