"""Runs a cluster in the foreground until a signal, and prints when it is ready.

The cluster is ready when all of these hold:

* Every member and chunk daemon of this host is up, except those that the supervisor has given up on.
* There is a leader.
* Each API process has responded to `GET /status`.

The command does not wait for stewards, nor for hosts that are down. If a majority of the members responds, it waits up
to `CONTACT_S` until this host has found the nodes of the others. A signal that was ignored when this process started
(nohup, `&`) stays ignored.
"""

import contextlib
import math
import os
import shlex
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import trio

from api.cli.output import say
from api.client.endpoint import local
from api.client.http import Client, decode
from cluster.config import FILE_NAME, Config, UnixAddress, address
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.identity import read_cluster_key
from cluster.local.create import ensure_private_folder
from cluster.local.endpoints import ENDPOINTS_FILE, write_endpoints
from cluster.local.hints import program
from cluster.local.supervisor import Supervisor
from cluster.local.systemd import notify
from cluster.ports import is_loopback, join_listen, listens_on_all_addresses, parse_listen

READY_S = 120.0  # a start that takes longer prints a message, and continues
_STATUS_S = 5.0  # timeout of one status request
_POLL_S = 0.1

CONTACT_S = 5.0
"""Time to find the nodes of other hosts. cluster.toml omits their chunk daemons and may have old addresses of members,
so an API process reads both from the members, which takes two or three seconds."""

Facts = dict[str, Any]


@contextlib.contextmanager
def socket_folders(config: Config) -> Iterator[None]:
    """Create private folders for the nodes' Unix sockets. On exit, remove the folders that are outside the cluster's
    folder."""
    listens = [member.listen for member in config.member] + [chunkd.listen for chunkd in config.chunkd]
    places = {address(listen, config.base) for listen in listens}
    folders = {Path(place.path).parent for place in places if isinstance(place, UnixAddress)}
    for folder in folders:
        ensure_private_folder(folder)
    try:
        yield
    finally:
        for folder in folders:
            if not folder.is_relative_to(config.base):
                with contextlib.suppress(OSError):  # not empty: others use it
                    folder.rmdir()


async def run(supervisor: Supervisor, config: Config, folder: Path) -> None:
    """Run the cluster until SIGINT, SIGTERM or SIGHUP. Raises Unavailable (StartFailed) if it cannot start."""
    wanted = [number for number in _SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]
    failure: TrilithError | None = None
    with trio.open_signal_receiver(*wanted) as signals:
        async with trio.open_nursery() as draining, supervisor.running():
            async with trio.open_nursery() as nursery:

                async def announce() -> None:
                    nonlocal failure
                    try:
                        await _announce(supervisor, config, folder)
                    except (TrilithError, OSError) as error:
                        failure = error if isinstance(error, TrilithError) else Unavailable("StartFailed", str(error))
                        nursery.cancel_scope.cancel()

                nursery.start_soon(announce)
                async for _ in signals:
                    break
                nursery.cancel_scope.cancel()
            (folder / ENDPOINTS_FILE).unlink(missing_ok=True)
            say("stopping")
            notify("STOPPING=1")
            draining.start_soon(_drain, signals)
            await supervisor.end()
            draining.cancel_scope.cancel()
    if failure is not None:
        raise failure


_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


async def _drain(signals: Any) -> None:
    """Report further signals during shutdown."""
    async for number in signals:
        say(f"{signal.Signals(number).name}: still stopping")


async def _announce(supervisor: Supervisor, config: Config, folder: Path) -> None:
    """Wait until all processes are ready. Then write the endpoints file, print example commands and notify systemd."""
    endpoints = supervisor.endpoints
    if not config.api:
        while supervisor.starting:  # noqa: ASYNC110 - several children, each with its own event
            await trio.sleep(_POLL_S)
        write_endpoints(folder, endpoints)
        say(f"This host's nodes run: {', '.join(node.name for node in config.nodes)}")
        notify("READY=1")
        return
    logs = config.path(config.run)
    started = trio.current_time()
    late = False
    contact_until = math.inf
    seen: set[str] = set()
    apis, own = {api.name for api in config.api}, {node.name for node in config.nodes}

    def request_status() -> Facts | str:
        try:  # the keys are read each time: a host that was down may receive a new root key while it starts
            with Client(local(config, endpoints.operator), timeout_s=_STATUS_S) as client:
                return decode(client.call("GET", "/status", repeatable=False), Facts)
        except TrilithError as error:
            return error.message

    while True:
        gone = supervisor.given_up
        if apis <= gone:
            raise Unavailable("StartFailed", f"no API process can run; see above, and the logs in {logs}")
        found = await trio.to_thread.run_sync(request_status, abandon_on_cancel=True)
        if isinstance(found, str):
            trouble: str | None = found
        else:
            seen.add(found["api"]["name"])
            trouble = missing(found, gone, apis - seen, own)
            if trouble is None:
                contact_until = min(contact_until, trio.current_time() + CONTACT_S)
                if not is_finding_hosts(found, own) or trio.current_time() >= contact_until:
                    break
        if trouble is not None and not late and trio.current_time() - started > READY_S:
            late = True
            say(f"not ready after {READY_S:.0f} s, still trying: {trouble}; logs are in {logs}")
        await trio.sleep(_POLL_S)
    write_endpoints(folder, endpoints)
    say(welcome(folder, logs, endpoints.object, endpoints.operator, sorted(supervisor.given_up)))
    notify("READY=1")


def missing(facts: Facts, given_up: frozenset[str], apis_unseen: set[str], own: set[str]) -> str | None:
    """Return what is not ready according to `/status`, or None.

    The result ignores the nodes in `given_up` and the nodes of other hosts, which are not in `own`. If there are other
    hosts, a leader is not required either, because an election may need their members.
    """
    nodes = {node["name"]: node["up"] for kind in ("members", "chunkds") for node in facts[kind]}
    down = {name for name, up in nodes.items() if not up and name in own}
    waited = sorted((down | apis_unseen) - given_up)
    if waited:
        return f"{', '.join(waited)} not up"
    if not own.issuperset(nodes):
        return None
    if facts["leader"] is None:
        return "no leader yet"
    return None if facts["ready"] else "disks and the default bucket are not registered yet"


def is_finding_hosts(facts: Facts, own: set[str]) -> bool:
    """Whether a majority of the members responds, while the leader or a node of another host does not."""
    others = [node["up"] for kind in ("members", "chunkds") for node in facts[kind] if node["name"] not in own]
    counted = [member["up"] for member in facts["members"] if not member.get("joining")]
    has_majority = 2 * sum(counted) > len(counted)
    return has_majority and bool(others) and not (all(others) and facts["leader"] is not None)


def as_listened(url: str) -> str:
    """A URL of `endpoints.json` for display. That file has a loopback address also for a port that is open on all."""
    scheme, _, listen = url.partition("://")
    host, port = parse_listen(listen)
    if not is_loopback(host) or not listens_on_all_addresses(port):
        return url
    return f"{scheme}://{join_listen('::' if ':' in host else '0.0.0.0', port)} (all addresses of this host)"  # noqa: S104


def welcome(folder: Path, logs: Path, object_url: str, operator_url: str, given_up: list[str]) -> str:
    """The message with endpoints, files, and commands to copy."""
    where = "" if folder == Path("data") else f" --dir {shlex.quote(str(folder))}"
    command = _shortest(program())
    without = f"\nTrilith runs without {', '.join(given_up)}." if given_up else ""
    return f"""Trilith is ready.{without}
  objects   {as_listened(object_url)}
  operator  {as_listened(operator_url)}
  console   {operator_url}/console/
  keys      {folder / "credentials.json"}
  logs      {logs}
Try:
  date | {command} put - default/hello.txt{where}
  {command} ls default{where}
  {command} get default/hello.txt -{where}"""


def _shortest(path: str) -> str:
    return min(os.path.relpath(path), path, key=len)


def check_startable(whole: Config, config: Config) -> None:
    """Raises Refused if no process, or no API process, could start. `config` has this host's nodes."""
    if not whole.api:
        raise Refused("BadConfig", f"{whole.base} has no [[api]] process, so nobody could reach it")
    if not config.nodes:
        raise Refused(
            "NoNodesHere",
            f"none of the nodes in {whole.base} is this host's, by their addresses; `host` in {FILE_NAME} says where a "
            "node runs, by the host's name",
        )
    if config.api:
        local(config, "http:")  # checks the root key
        read_cluster_key(config.path(config.identity.cluster_key))
