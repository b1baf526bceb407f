"""`trilith edge run`: runs an edge in the foreground."""

import ipaddress
import os
from contextlib import ExitStack
from pathlib import Path

import click
from msgspec.structs import replace
lazy import trio

from api.cli.options import SizeType
from api.protocols.origin.token import EdgeToken, parse_token
from cluster.errors import Refused
from cluster.input_files import read_text
from cluster.limits import MIB
from cluster.linux import require_linux
from cluster.ports import format_listen_address, is_loopback
lazy from api.edge.cache.store import CacheStore
lazy from api.edge.server.process import EdgeSettings, run_edge
lazy from api.protocols.origin.addresses import origin_tls_context, validate_origin_url
lazy from api.runtime.server.certificates import ReloadingCertificate
lazy from api.runtime.server.lifetime import await_shutdown_signal, tune_memory_management
lazy from api.runtime.server.sockets import bind
lazy from cluster.disk import lock_folder
lazy from cluster.installed import install_import_version_guard, reexec_process
lazy from cluster.limits import Timings
lazy from cluster.local.owner import act_as_cluster_owner
lazy from cluster.local.sudo import drop_root_permanently
lazy from cluster.log import configure
lazy from cluster.process import apply_memory_limit, raise_open_files_limit

TOKEN_VARIABLE = "TRILITH_EDGE_TOKEN"  # noqa: S105 - the name of a variable

_SIZE_BYTES_MIN = MIB
_EXISTING_FILE = click.Path(exists=True, dir_okay=False)


@click.command()
@click.argument("directory", metavar="FOLDER", type=click.Path(file_okay=False, path_type=Path))
@click.option("--size", type=SizeType(), default="10GiB", help="Disk space for the cache (default 10GiB).")
@click.option("--port", type=click.IntRange(0, 65535), default=9000, help="Port for clients (default 9000; 0: any).")
@click.option(
    "--s3-listen",
    default="127.0.0.1",
    metavar="ADDRESS",
    help="Address that the client port listens on (default 127.0.0.1).",
)
@click.option("--insecure-listen", is_flag=True, help="Allow unencrypted HTTP on a non-loopback address.")
@click.option(
    "--tls-cert", type=_EXISTING_FILE, help="TLS certificate for clients (PEM). The file is reloaded when it changes."
)
@click.option("--tls-key", type=_EXISTING_FILE, help="Private key of --tls-cert, if it is in a separate file.")
@click.option(
    "--token-file", type=_EXISTING_FILE, help=f"File with the token (default: {TOKEN_VARIABLE}, or FOLDER/token)."
)
@click.option(
    "--origin",
    "origins",
    multiple=True,
    metavar="URL",
    help="Connect to this origin URL instead of the addresses in the token.",
)
@click.option(
    "--trusted-proxy",
    "proxies",
    multiple=True,
    metavar="NETWORK",
    help="Trust the X-Forwarded-For header of proxies in this network.",
)
@click.option("--admin-port", type=click.IntRange(0, 65535), help="Port for /metrics (default: none).")
@click.option(
    "--admin-listen",
    default="127.0.0.1",
    metavar="ADDRESS",
    help="Address that --admin-port listens on (default 127.0.0.1).",
)
def run(
    directory: Path,
    size: int,
    port: int,
    s3_listen: str,
    insecure_listen: bool,
    tls_cert: str | None,
    tls_key: str | None,
    token_file: str | None,
    origins: tuple[str, ...],
    proxies: tuple[str, ...],
    admin_port: int | None,
    admin_listen: str,
) -> None:
    """Run an edge cache on this host, with its data in FOLDER.

    Clients use the edge as their endpoint. The origin cluster authorizes each request, and the edge serves the data
    from its cache. To get the token, run `trilith edge add NAME` at the origin.

    \b
    TRILITH_EDGE_TOKEN=... trilith edge run /var/cache/trilith --port 9000 --size 100GiB

    The edge leaves 256 MiB of the drive free, and deletes its oldest chunks if you restart it with a smaller --size.
    You can delete FOLDER/chunks at any time. Each GiB of cache needs 61 KiB of memory with large objects, and up to 7.3
    MiB with small ones.

    The edge has the default limits on connections and requests, and logs to standard error. It forwards the Host header
    unchanged, so set the domains of buckets and websites at the origin.
    """
    require_linux()
    if size < _SIZE_BYTES_MIN:
        raise click.BadParameter("the cache size must be at least 1MiB", param_hint="--size")
    if tls_key and not tls_cert:
        raise click.UsageError("--tls-key needs --tls-cert")
    if not (tls_cert or insecure_listen or is_loopback(s3_listen)):
        message = f"{s3_listen} is not a loopback address, and keys would cross the network unencrypted"
        raise Refused("InsecureListen", f"{message}: give --tls-cert and --tls-key, or --insecure-listen")
    _validate_proxy_networks(proxies)
    token = _read_edge_token(directory, token_file, origins)
    origin_tls_context(token)  # rejects unusable certificates in the edge token before the edge starts
    act_as_cluster_owner(directory, starts=True, mark="chunks/*")
    # Drop root privileges before loading the TLS certificate, to prove that the edge can reload the certificate without
    # them.
    drop_root_permanently()
    tls = ReloadingCertificate(tls_cert, tls_key or "").context if tls_cert else None
    with ExitStack() as held:
        held.callback(os.close, _lock_cache_folder(directory))
        clients = held.enter_context(bind(format_listen_address(s3_listen, port), shared=False))
        metrics = None
        if admin_port is not None:
            metrics = held.enter_context(bind(format_listen_address(admin_listen, admin_port), shared=False))
        _run_edge_until_signal(
            EdgeSettings(token, CacheStore(directory / "chunks", size), clients, metrics, tls, proxies)
        )


def _read_edge_token(directory: Path, file: str | None, origins: tuple[str, ...]) -> EdgeToken:
    text = "" if file else os.environ.get(TOKEN_VARIABLE, "")
    path = Path(file or directory / "token")
    try:
        token = parse_token(text or read_text(path))
    except OSError as error:
        remedy = (
            f"create a token with `trilith edge add NAME` at the origin, and put it into {TOKEN_VARIABLE} or into "
            f"{path}"
        )
        raise Refused("NoEdgeToken", f"the edge has no token ({error.strerror}): {remedy}") from error
    checked = tuple(map(validate_origin_url, origins or token.origins))
    return replace(token, origins=checked, is_fixed=token.is_fixed or bool(origins))


def _validate_proxy_networks(networks: tuple[str, ...]) -> None:
    for text in networks:
        try:
            ipaddress.ip_network(text, strict=False)
        except ValueError:
            message = f"{text!r} is not an address or a network such as 10.0.0.0/8"
            raise click.BadParameter(message, param_hint="--trusted-proxy") from None


def _lock_cache_folder(directory: Path) -> int:
    try:
        (directory / "chunks").mkdir(0o700, parents=True, exist_ok=True)
        return lock_folder(directory / "chunks")
    except BlockingIOError:
        raise Refused("AlreadyRunning", f"another edge uses {directory}") from None
    except OSError as error:
        raise Refused("CannotWrite", f"cannot create the cache in {directory}: {error.strerror}") from error


def _run_edge_until_signal(settings: EdgeSettings) -> None:
    async def until_signal() -> None:
        stopping = trio.Event()
        async with trio.open_nursery() as nursery:
            await nursery.start(await_shutdown_signal, stopping, Timings().shutdown_s)
            await run_edge(settings, stopping)
            nursery.cancel_scope.cancel()

    configure("edge", settings.token.name)
    raise_open_files_limit()
    install_import_version_guard(reexec_process)
    apply_memory_limit("edge")
    tune_memory_management()
    trio.run(until_signal)
