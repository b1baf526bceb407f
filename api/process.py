"""Runs one API process: opens its sockets, starts its services, creates the default bucket, and shuts down
gracefully."""

import math
import os
import signal
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial

import trio

from api.app import ApiComponents, build_api_process
from api.core.access.call import Call
from api.core.access.principal import Principal
from api.core.data.chunks_in_use import report_chunks_in_use
from api.core.data.relay import RelayTopic
from api.core.data.worker_reports import publish_workers
from api.key_files import wrap_keys_at_level
from api.operator.extras.load import wait_until_process_is_busy
from api.operator.status.hosts import host_address_while_joining
from api.operator.trace.recorder import TraceRecorder
from api.runtime.admission.rates import BURST_S
from api.runtime.server.certificates import ReloadingCertificate
from api.runtime.server.kept_ports import (
    close_unused_inherited_sockets,
    keep_ports_open,
    reexec_if_ports_kept_open,
    was_process_reexecuted,
)
from api.runtime.server.lifetime import await_shutdown_signal, begin_shutdown
from api.runtime.server.public_port import open_public_port, public_port_error
from api.runtime.server.server import serve
from api.runtime.server.sockets import Listener, bind, socket_address_of
from api.runtime.workers.worker import Worker, run_workers
from api.steward.host_sync.follower import HostSync
from api.steward.host_sync.restart_order import HEALTHY_AFTER_S, wait_for_restart_turn
from api.steward.host_sync.restarts import has_outdated_settings, wait_until_settings_change
from api.steward.host_sync.sharing import RENEWAL_CHECK_S, CertificateRenewal
from cluster.config import ApiConfig, Config
from cluster.errors import suppress_refused
from cluster.exit_codes import RoleExit
from cluster.identity import Credentials, NodeIdentity
from cluster.idle import run_idle_tracker
from cluster.local.first_layout import was_created_by_server_command
from cluster.local.key_wrapping import is_wrapping_pending
from cluster.local.standby import read_standby_record
from cluster.local.takeover import refuse_unfinished_takeover
from cluster.log import get_logger
from cluster.ports import refuse_insecure_listen
from cluster.process import EXTRAS_VARIABLE, notify_supervisor_ready
from cluster.rpc.catch_up import catch_up_key_registry
from metaraft.protocol.model import DEFAULT_BUCKET, Replicated
lazy from api.operator.alerts.announcer import send_alerts
lazy from api.operator.extras.counts import Counts
lazy from api.operator.extras.pool import ExtraProcessPool
lazy from api.operator.standby.promotion import run_standby

_log = get_logger("api")

GRACEFUL_SHARE = 0.6
"""The fraction of `shutdown_s` in which open requests may finish. The remaining time is for closing connections."""


@dataclass(frozen=True, slots=True)
class Ports:
    """The listening sockets of the object port and the operator port."""

    object: socket.socket
    operator: socket.socket


def open_ports(config: Config, node: ApiConfig, *, shared: bool) -> Ports:
    """Bind the object port and the operator port. `shared` is true if another process also binds these ports.

    Raises Refused if an address is not allowed or cannot be bound, and Unavailable (TakingOver) if a takeover of
    MinIO's drives is unfinished. No socket stays open after an error.
    """

    def is_shared(which: Callable[[ApiConfig], str]) -> bool:
        listen = which(node)
        return shared or (not listen.endswith(":0") and sum(which(other) == listen for other in config.api) > 1)

    refuse_unfinished_takeover(config)
    for listen in (node.object_listen, node.operator_listen):
        refuse_insecure_listen(node, listen)
    with ExitStack() as undo:
        object_socket = undo.enter_context(bind(node.object_listen, shared=is_shared(lambda api: api.object_listen)))
        operator_socket = bind(node.operator_listen, shared=is_shared(lambda api: api.operator_listen))
        undo.pop_all()
    return Ports(object_socket, operator_socket)


async def run_role(
    config: Config, node: ApiConfig, me: NodeIdentity, credentials: Credentials, cluster_key: bytes, ports: Ports
) -> RoleExit:
    """Serve until SIGTERM or SIGINT, until the settings have changed, or until a restart is requested."""
    stopping, shutdown_s = trio.Event(), config.timings.shutdown_s
    is_terminated = restarts = False

    async def await_termination(task_status: trio.TaskStatus[None]) -> None:
        nonlocal is_terminated
        await await_shutdown_signal(stopping, shutdown_s, task_status=task_status)
        is_terminated = True

    async def await_restart(task_status: trio.TaskStatus[None]) -> None:
        nonlocal restarts
        with trio.open_signal_receiver(signal.SIGURG) as requests:
            task_status.started()
            # A restart was requested while this process was starting.
            if was_process_reexecuted() and has_outdated_settings(config):
                keep_ports_open()
                reexec_if_ports_kept_open()
            await anext(requests)
        _log.info("stopping", reason="a restart was requested")
        restarts = True
        keep_ports_open()
        begin_shutdown(stopping, shutdown_s)

    async with trio.open_nursery() as nursery:
        await nursery.start(await_restart)
        await nursery.start(await_termination)
        await catch_up_key_registry(config, me)
        nursery.start_soon(run_idle_tracker, config)
        code = await run_api(config, node, me, credentials, cluster_key, ports, stopping)
        nursery.cancel_scope.cancel()
    return RoleExit.DONE if is_terminated else RoleExit.AGAIN if restarts else code


async def run_api(
    config: Config,
    node: ApiConfig,
    me: NodeIdentity,
    credentials: Credentials,
    cluster_key: bytes,
    ports: Ports,
    stopping: trio.Event,
) -> RoleExit:
    """Serve on both ports until `stopping` is set or the settings change, then finish the open requests."""
    apps = build_api_process(config, node.name, me, credentials, cluster_key)
    code, workers, parent = RoleExit.DONE, apps.nodes.workers, os.getppid()
    workers.joining = host_address_while_joining(config)
    workers.phase, workers.started_s = "starting", time.time()
    tls = ReloadingCertificate(node.tls_cert, node.tls_key).context if node.tls_cert else None
    extras: trio.abc.AsyncResource | None = None

    async def scale_with_load() -> None:
        nonlocal extras
        cores = await wait_until_process_is_busy(apps.connections)
        if not stopping.is_set():
            counts = Counts(apps.counters, apps.connections, apps.rates)
            metrics, on_crash = apps.siblings.read, partial(_record_crash_of_extra_process, apps)
            extras = ExtraProcessPool(
                config, node, credentials, cluster_key, apps.process, counts, workers, metrics, on_crash
            )
            apps.siblings.read = extras.metrics
            await extras.run(cores)

    async def restart() -> None:
        nonlocal code
        await _wait_to_restart_for_new_settings(config, apps)
        code = RoleExit.AGAIN
        begin_shutdown(stopping, config.timings.shutdown_s)

    apps.process.record_open_ports(ports.object.getsockname(), ports.operator.getsockname())
    # Read the listening addresses now, because a shutdown during startup closes the ports.
    scheme = "http" if tls is None else "https"
    object_url, operator_url = (f"{scheme}://{socket_address_of(port)}" for port in (ports.object, ports.operator))
    async with trio.open_nursery() as services:
        await start_services(services, apps, config, me)
        await _start_periodic_workers(services, apps, config)
        services.start_soon(apps.operations.feeds.cancel_waits_on_stop, stopping)
        async with trio.open_nursery() as serving:
            start = partial(
                serve, ids=apps.ids, stopping=stopping, graceful_s=GRACEFUL_SHARE * config.timings.shutdown_s
            )
            open_port = partial(open_public_port, config, workers, has_tls=tls is not None)
            with_public = partial(start, open_later=partial(open_port, "object", ports.object))
            await serving.start(with_public, "own", apps.object, [Listener(ports.object, tls)], apps.connections)
            with_public = partial(start, open_later=partial(open_port, "operator", ports.operator))
            await serving.start(
                with_public, "hypercorn", apps.operator, [Listener(ports.operator, tls)], apps.operator_connections
            )
            _log.info("ready", object=object_url, operator=operator_url, pid=os.getpid())
            notify_supervisor_ready()
            services.start_soon(_mark_serving_when_ready, apps)
            services.start_soon(restart)
            if os.environ.get(EXTRAS_VARIABLE):
                services.start_soon(scale_with_load)
            await stopping.wait()
            if extras is not None:
                serving.start_soon(extras.aclose)
            if code == RoleExit.DONE and os.getppid() == parent:  # the parent differs if the supervisor has crashed
                await publish_workers(apps.nodes, is_last=True)
        await apps.writer.finish()
        services.cancel_scope.cancel()
    return code


async def _wait_to_restart_for_new_settings(config: Config, apps: ApiComponents) -> None:
    """Wait until the settings have changed and it is this process's turn to restart."""
    await wait_until_settings_change(config, apps.nodes.workers)
    await wait_for_restart_turn(config, apps.nodes)
    _log.info("stopping", reason="the settings have changed")
    # A standalone server keeps its ports open during the restart, because no other process accepts its connections.
    if os.environ.get(EXTRAS_VARIABLE):
        keep_ports_open()


async def _start_periodic_workers(services: trio.Nursery, apps: ApiComponents, config: Config) -> None:
    await services.start(apps.key_updates.run, apps.nodes.workers)
    if is_wrapping_pending(config):
        services.start_soon(wrap_keys_at_level, config, lambda: apps.nodes.space.level)
    log = partial(_log.warning, "certificate_not_renewed")
    renewal = Worker("certificate", CertificateRenewal(config).step, RENEWAL_CHECK_S, log=log)
    services.start_soon(run_workers, [apps.key_uses.worker(), renewal], config.timings, apps.nodes.workers)
    for sampler in (apps.traffic, apps.events):
        services.start_soon(sampler.run)
    if config.alerts.webhook:
        services.start_soon(send_alerts, config, apps.nodes, apps.status.read, apps.process.bucket_made)
    if (record := read_standby_record(config.base)) and record.stage != "done":
        services.start_soon(run_standby, config, apps.meta, apps.nodes, apps.process)
    services.start_soon(apps.adapt_request_limit)
    services.start_soon(_close_unused_ports)


async def _mark_serving_when_ready(apps: ApiComponents) -> None:
    """Set the phase to `serving` once this process has reached the metadata and listens on all its ports.

    In a rolling restart, this allows the next API process to restart.
    """
    await apps.process.bucket_made.wait()
    workers = apps.nodes.workers
    while workers.phase == "starting":
        await trio.sleep(HEALTHY_AFTER_S)
        if not public_port_error(workers):
            workers.phase = "serving"


async def _close_unused_ports() -> None:
    """Close the sockets inherited from before a restart that this process has not reused. Works without a quorum."""
    await trio.sleep(HEALTHY_AFTER_S)  # leaves time to reopen the public ports
    close_unused_inherited_sockets()


def _record_crash_of_extra_process(apps: ApiComponents) -> None:
    apps.writer.request_replica_scan_after_crash()
    apps.audit.record_crash()


async def start_services(nursery: trio.Nursery, apps: ApiComponents, config: Config, me: NodeIdentity) -> None:
    """Start the services that requests depend on.

    Does not start the listeners, the reloading of key files, or the periodic sampling of metrics.
    """
    await nursery.start(apps.meta.run)
    if not apps.nodes.is_extra:
        await nursery.start(HostSync(config, apps.meta, me).run, apps.nodes.workers)
    for service in (apps.nodes, apps.writer, apps.reader, apps.s3.long_responses):
        await nursery.start(service.run)
    for task in (apps.reader.read_notifier, apps.keys, apps.siblings):
        nursery.start_soon(task.run)
    nursery.start_soon(partial(apps.audit.run, is_extra=apps.nodes.is_extra))
    transfers = apps.reader.downloads.values(), apps.writer.uncommitted, apps.edge_gate.downloads
    nursery.start_soon(report_chunks_in_use, apps.nodes, *transfers)
    recorder = TraceRecorder(apps.nodes, (apps.object.port, apps.operator.port), lambda: len(apps.process.extras))
    nursery.start_soon(recorder.run)
    nursery.start_soon(apps.rates.run, RelayTopic(apps.nodes, "rates", BURST_S).exchange)
    step, log = partial(_create_default_bucket, apps, config), partial(_log.info, "default_bucket_not_made")
    worker = Worker("default_bucket", step, config.timings.reconnect_s, log=log)
    nursery.start_soon(run_workers, [worker], config.timings, apps.nodes.workers)


async def _create_default_bucket(apps: ApiComponents, config: Config) -> float:
    """Create the bucket `default` if it does not exist. Return infinity, so that the worker does not run again."""
    await apps.nodes.space.read()
    buckets, deadline = apps.operations.buckets, trio.current_time() + config.timings.metadata_deadline_s
    call = Call(Principal(apps.keyring.root, "root"), deadline, next(apps.ids))
    found = None
    with suppress_refused("NoSuchBucket"):
        found = await buckets.find(DEFAULT_BUCKET, call)
    # A cluster started with `trilith server` has no bucket at first, like MinIO.
    if found is None and not (
        was_created_by_server_command(config) or apps.nodes.is_extra or apps.nodes.space.why_not_primary
    ):
        # The default bucket uses replicas, because the disks available for erasure coding are not known yet.
        with suppress_refused("BucketAlreadyExists"):
            await buckets.create(DEFAULT_BUCKET, call, Replicated(config.copies))
    apps.process.bucket_made.set()
    return math.inf
