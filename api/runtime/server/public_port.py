"""Opens a port for other machines. It has the same number as the loopback port, listens on `s3.public_listen`, and
always uses TLS.

Linux passes each connection to the socket with the most specific address. So applications on this host can keep using
plain HTTP on the loopback address, even if the public port is opened while they are connected.
"""

import socket

import trio

from api.runtime.server.certificates import ReloadingCertificate
from api.runtime.server.sockets import Listener, bind
from api.runtime.workers.states import WorkerStates
from cluster.config import Config
from cluster.errors import Refused
from cluster.local.changes import POLL_S, wait_for_config_value
from cluster.local.first_layout import was_created_by_server_command
from cluster.local.public import CERTIFICATE, KEY
from cluster.log import get_logger
from cluster.ports import format_listen_address, is_loopback
from trilith._protocol.ports import PortName

_WORKER = "public_port"

_log = get_logger("http")


async def open_public_port(
    config: Config, workers: WorkerStates, name: PortName, local: socket.socket, *, has_tls: bool
) -> Listener:
    """Wait until `s3.public_listen` is configured, and return a TLS listener on that address.

    `local` is the socket of the same port on loopback. Never returns if the two sockets could have the same address,
    because they would then share their connections.
    """
    local_host, port = local.getsockname()[:2]
    is_private = name == "operator" and not config.s3.public_operator
    if is_private and config.s3.public_listen and not (has_tls or is_loopback(local_host)) and config.is_server:
        workers.add("operator_https").record_error(
            f"the console at port {port} serves plain HTTP to other machines; run `trilith settings set "
            "s3.public_operator=true`, and restart `trilith server`"
        )
    if is_private or (has_tls and not is_loopback(local_host)):
        await trio.sleep_forever()
    host = await wait_for_config_value(config, lambda current: current.s3.public_listen or None)
    if is_loopback(host):
        await trio.sleep_forever()
    if not is_loopback(local_host):
        workers.add(f"{name}_https").record_error(
            f"port {port} serves plain HTTP to other machines; restart `trilith server` on this host, or start "
            "`trilith up` with that port on loopback"
        )
        await trio.sleep_forever()
    # MinIO also listens on IPv6 for this address.
    if host == "0.0.0.0" and was_created_by_server_command(config):  # noqa: S104
        host = "::"
    folder, logged = config.unresolved_path(config.identity.tls), ""
    # Without SO_REUSEPORT, the public socket could not bind to the same port number as the loopback socket.
    local.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    state = workers.add(f"{name}_{_WORKER}")  # so that the status shows a failure
    while True:
        try:
            context = ReloadingCertificate(str(folder / CERTIFICATE), str(folder / KEY)).context
            bound = bind(format_listen_address(host, port), shared=True)
        except Refused as error:
            if error.code != logged:
                _log.error("not_listening", code=error.code, reason=error.message)
            logged = error.code
            state.record_error(f"{error.code}: {error.message}")
            await trio.sleep(POLL_S)
        else:
            state.record_success()
            _log.info("listening", **{name: f"https://{format_listen_address(host, port)}"})
            return Listener(bound, context)


def public_port_error(workers: WorkerStates, name: PortName | None = None) -> str:
    """Return the error that keeps the public port `name` (or any public port) from opening, or an empty string if there
    is none."""
    return next(
        (one.error for one in workers.states if one.failures and one.name.endswith(f"{name or ''}_{_WORKER}")), ""
    )
