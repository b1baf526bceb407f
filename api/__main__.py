"""`python -P -m api --config FILE --node NAME`: one API process.

Exit codes are those of `cluster.exit_codes.RoleExit`. Keys are read from files and never written.
"""

import argparse
import sys

import msgspec
import trio

from cluster.imports import import_libraries
from cluster.memory import memory_budget
lazy from api.extra_process import run_extra_process

# Quart and Hypercorn would import megabytes of modules that Trilith does not use, for HTTP/2, websockets, templates,
# sessions, files, tests and commands.
import_libraries(
    "quart_trio.app",
    "quart.blueprints",
    "quart.cli",
    "hypercorn.config",
    "hypercorn.typing",
    "hypercorn.protocol.h11",
    "hypercorn.trio.tcp_server",
)

# ruff: noqa: E402 - these imports need Quart
from api.process import open_ports, run_role
from api.runtime.server.connection_limits import tls_context
from api.runtime.server.kept_ports import reexec_if_ports_kept_open
from api.runtime.server.lifetime import tune_memory_management
from cluster.config import ApiConfig, Config, load
from cluster.errors import Refused, Unavailable
from cluster.exit_codes import RoleExit
from cluster.identity import load_identity, read_cluster_key, read_credentials
from cluster.log import get_logger
from cluster.outside_proxy import apply_outbound_config
from cluster.process import initialize_node, raise_open_files_limit

RESERVED_FILE_DESCRIPTORS = 256
"""The number of file descriptors reserved for uses other than clients and chunk transfers: connections to members, the
log, certificates and Python itself."""


def main() -> RoleExit:
    """Run the API process that the command line specifies, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -P -m api", description="One API process of a Trilith cluster.")
    parser.add_argument(
        "--object-listen",
        help="listen on this HOST:PORT instead of the configured object port; other processes may share the port",
    )
    parser.add_argument("--operator-listen", help="listen on this HOST:PORT instead of the configured operator port")
    parser.add_argument(
        "--insecure-listen", action="store_true", help="allow plain HTTP on addresses other than loopback"
    )
    parser.add_argument("--extra", nargs=3, type=int, help=argparse.SUPPRESS)
    arguments = initialize_node("api", parser)
    if arguments.extra:
        return trio.run(run_extra_process, *arguments.extra)
    log = get_logger("api")
    try:
        config = limit_connections_to_open_files(load(arguments.config), raise_open_files_limit())
        apply_outbound_config(config.outbound)
        node = config.node_named(arguments.node)
        if not isinstance(node, ApiConfig):
            raise Refused("BadConfig", f"{node.name} is not an API process; see [[api]] in {arguments.config}")
        node = msgspec.structs.replace(
            node,
            object_listen=arguments.object_listen or node.object_listen,
            operator_listen=arguments.operator_listen or node.operator_listen,
            insecure_listen=node.insecure_listen or arguments.insecure_listen,
            tls_cert=node.tls_cert and str(config.unresolved_path(node.tls_cert)),
            tls_key=node.tls_key and str(config.unresolved_path(node.tls_key)),
        )
        me = load_identity(config, node.name)
        credentials = read_credentials(config.path(config.identity.credentials))
        cluster_key = read_cluster_key(config.path(config.identity.cluster_key))
        if node.tls_cert:
            tls_context(node.tls_cert, node.tls_key)  # rejects an invalid certificate or key before anything starts
        ports = open_ports(config, node, shared=arguments.object_listen is not None)
    except (Refused, Unavailable) as error:
        log.error("refused_to_start", code=error.code, reason=error.message)
        return RoleExit.CONFIG
    tune_memory_management()
    try:
        if (code := trio.run(run_role, config, node, me, credentials, cluster_key, ports)) == RoleExit.AGAIN:
            reexec_if_ports_kept_open()
    except Exception:
        log.exception("failed")
        return RoleExit.INTERNAL
    return code


def limit_connections_to_open_files(config: Config, open_files_max: int) -> Config:
    """Limit client connections so that file descriptors remain for connections within the cluster.

    Otherwise idle clients could use up all descriptors, and the process could neither store objects nor refuse
    requests.
    """
    own = RESERVED_FILE_DESCRIPTORS + config.limits.chunk_connections_max * len(config.chunkd)
    most = max(1, (open_files_max - own) // 2)  # the limit applies to each of the two ports
    if most >= memory_budget.connections_max(config.limits):
        return config
    get_logger("api").warning("fewer_connections", connections_max=most, open_files_max=open_files_max)
    return msgspec.structs.replace(config, limits=msgspec.structs.replace(config.limits, connections_max=most))


if __name__ == "__main__":
    sys.exit(main())
