"""No error of one connection or call ends a server, even if a cancellation comes at the same time."""

from contextlib import contextmanager
from functools import partial

import pytest
import trio
import trio.testing
from structlog.testing import capture_logs

from api.edge.cache import fills
from api.host import waiting_port
from api.host.joining.autojoin import JoinWaitReporter
from api.host.joining.exchange import InvitationServer, connect_to_invitation, fingerprint, make_tls_context
from api.host.joining.protocol import Acknowledged, JoinCompleted, JoinToken
from api.migration.minio.takeover import steps as takeover
from api.operator.metrics.siblings import SiblingMetrics
from api.protocols.s3.protocol.long_responses import SlowOperationResponder
from api.runtime.server import server as http_server
from api.runtime.server.connection_limits import ClientGone, Connections
from api.runtime.server.sockets import bind
from cluster.config import UnixAddress
from cluster.containment import log_or_reraise_connection_error
from cluster.errors import OutcomeUnknown, Unavailable
from cluster.identity import NodeIdentity, make_self_signed_certificate
from cluster.installed import VersionReplaced
from cluster.ports import free_loopback_ports
from cluster.rpc.server import Service
from cluster.rpc.sockets import dial
from metaraft.raft.log import BrokenInvariant
from metaraft.rows.cold_pages import PageFaultTracker
from metaraft.server.member import Member
from metaraft.storage.applier import DiskFailed
from tests.api.edge.running_edge import running_edge
from tests.api.runtime.server.local_server import BOTH, GET, edge, read_to_end
from tests.api.whole_cluster import running_cluster
from tests.cluster.rpc.connection_pair import running, short_folder
from tests.cluster.rpc.service import soon
from tests.polling import until

WHOLE_GET = GET + b"Connection: close\r\n\r\n"


@contextmanager
def logged(*events):
    """The block logs exactly these errors."""
    with capture_logs() as lines:
        yield
    assert [line["event"] for line in lines if line["log_level"] == "error"] == list(events)


def failing_once(function, error=KeyError):
    errors = [error("a bug")]

    def call(*arguments):
        if errors:
            raise errors.pop()
        return function(*arguments)

    return call


async def fail_when_cancelled(*_arguments, error=KeyError, began=lambda: None):
    """Raises a group that has a cancellation and the error."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.sleep_forever)
        try:
            began()
            await trio.sleep_forever()
        finally:
            raise error("during the cancellation")


async def responses_to_two_requests(port):
    found = []
    for _ in range(2):
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(WHOLE_GET)
            found.append((await read_to_end(stream)).removesuffix(b"<reset>")[9:12])
    return found


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit, BrokenInvariant, DiskFailed, VersionReplaced])
def test_what_must_end_the_process_passes_alone_and_in_a_group(kind):
    with logged(), pytest.raises(kind):
        log_or_reraise_connection_error(kind())
    with logged("connection_failed"), pytest.RaisesGroup(kind, flatten_subgroups=True):
        log_or_reraise_connection_error(
            BaseExceptionGroup("", [KeyError(), BaseExceptionGroup("", [kind(), ValueError()])])
        )


@BOTH
@pytest.mark.parametrize(("error", "events"), [(ClientGone, []), (KeyError, ["connection_failed"])])
async def test_a_request_that_fails_while_the_server_stops_does_not_fail_the_server(by, error, events):
    with logged(*events):
        handler = partial(fail_when_cancelled, error=error)
        async with edge(handler, server=by, graceful_s=0.01) as server, await server.connect() as stream:
            await stream.send_all(WHOLE_GET)
            await until(lambda: server.seen)
            server.stopping.set()
            assert await read_to_end(stream) in (b"", b"<reset>")


@BOTH
@pytest.mark.parametrize(
    "step", [(http_server, "tcp_connection"), (Connections, "check_new_connection")], ids=["open", "admit"]
)
async def test_a_connection_that_fails_before_its_first_request_is_closed_alone(by, step, monkeypatch):
    monkeypatch.setattr(*step, failing_once(getattr(*step)))
    with logged("connection_failed"):
        async with edge(server=by) as server:
            assert await responses_to_two_requests(server.port) == [b"", b"200"]


async def test_a_long_operation_that_fails_while_the_process_stops_does_not_fail_the_process():
    responses, began = SlowOperationResponder("host"), trio.Event()
    with logged("handler_failed"):
        async with trio.open_nursery() as nursery:
            await nursery.start(responses.run)
            nursery.start_soon(responses.handle, None, partial(fail_when_cancelled, began=began.set))
            await began.wait()
            nursery.cancel_scope.cancel()


async def test_a_call_that_fails_at_its_deadline_leaves_its_connection_open():
    began, gave_up = trio.Event(), trio.CancelScope()

    async def echo(request):
        return request.body

    async def call():
        with gave_up:
            await channel.call(1, b"", deadline=soon())

    with capture_logs() as lines:
        async with running(Service("test", {1: partial(fail_when_cancelled, began=began.set), 2: echo})) as pair:
            channel = await pair.channel()
            pair.nursery.start_soon(call)
            await began.wait()
            gave_up.cancel()
            await until(lambda: "handler_failed" in str(lines))
            assert await channel.call(2, b"open", deadline=soon()) == b"open"
    assert "connection_failed" not in str(lines)


async def test_a_transfer_that_fails_at_its_deadline_gets_an_error():
    with logged("handler_failed"):
        service = Service("test", transfers={1: fail_when_cancelled})
        async with running(service) as pair, pair.pool() as pool, pool.open() as stream:
            await stream.send_request(1, b"", remaining_s=0.1)
            stream.deadline = soon()
            with pytest.raises(OutcomeUnknown, match="the transfer's deadline has passed"):
                await stream.receive_response()


async def post_twice(error):
    notes = []
    async with running(Service("test", one_way={1: failing_once(notes.append, error)})) as pair:
        failed = await pair.channel()
        failed.send_one_way_nowait(1, b"")
        await until(lambda: not failed.connected)
        (await pair.channel()).send_one_way_nowait(1, b"")
        await until(lambda: notes)


async def test_a_message_that_fails_closes_only_its_connection():
    with logged("connection_failed"):
        await post_twice(KeyError)


@pytest.mark.parametrize("error", [BrokenInvariant, DiskFailed])
async def test_a_message_that_meets_a_broken_member_ends_the_server(error):
    with pytest.RaisesGroup(error, flatten_subgroups=True):
        await post_twice(error)


@pytest.mark.slow
async def test_a_command_that_fails_after_its_prefetch_does_not_end_the_member(monkeypatch):
    async with running_cluster(members=3) as cluster:
        assert (await cluster.put("/objects/k", b"first")).status == 201
        monkeypatch.setattr(PageFaultTracker, "has_recent_faults", True)
        monkeypatch.setattr("metaraft.server.member.needs_prefetch_dry_run", lambda _: True)
        monkeypatch.setattr(Member, "_admit_command", failing_once(Member._admit_command))
        with logged("handler_failed"):
            await until(lambda: cluster.put("/objects/k", b"second"), lambda response: response.status < 300)


async def test_a_fetch_that_fails_does_not_end_the_edge(monkeypatch, tmp_path):
    monkeypatch.setattr(fills, "write_blocks", failing_once(fills.write_blocks))
    async with running_cluster() as cluster, running_edge(cluster, tmp_path) as cache:
        await cluster.put("/objects/k", body := bytes(300_000))
        with capture_logs() as lines:
            await cache.get("/objects/k")
        assert "handler_failed" in str(lines)
        assert (await cache.get("/objects/k")).body == body


async def test_a_process_goes_on_sharing_its_metrics(monkeypatch):
    me, found = NodeIdentity("cluster", "api-1"), []
    siblings = SiblingMetrics(None, me, failing_once(lambda: "metrics"))
    with short_folder() as folder, logged("connection_failed"):
        monkeypatch.setattr(siblings, "_names", ("api-2",))
        monkeypatch.setattr(siblings, "_socket_address", lambda name: UnixAddress(f"{folder}/{name}"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(siblings.run)
            await until((folder / "api-1").exists)
            for _ in range(2):
                connection = await dial(UnixAddress(f"{folder}/api-1"), "api-1", me)
                found.append(bytes(await connection.receive())[1:])
                connection.close()
            nursery.cancel_scope.cancel()
    assert found == [b"", b"metrics"]


async def test_an_invitation_stays_open():
    async def respond(_request):
        return noted()

    async def ask():
        async with connect_to_invitation(token) as connection:
            return await connection.request(JoinCompleted("host"))

    certificate, key = make_self_signed_certificate("invitation")
    [listener], noted = await trio.open_tcp_listeners(0, host="127.0.0.1"), failing_once(Acknowledged)
    token = JoinToken("127.0.0.1", listener.socket.getsockname()[1], fingerprint(certificate), bytes(16), 2**32 - 1)
    with logged("connection_failed"):
        async with listener, trio.open_nursery() as nursery:
            nursery.start_soon(
                InvitationServer(token, make_tls_context(certificate, key), respond).run, listener, trio.Event()
            )
            with pytest.raises((Unavailable, OutcomeUnknown)):
                await ask()
            assert await ask() == Acknowledged()
            nursery.cancel_scope.cancel()


async def test_a_host_without_a_cluster_goes_on_responding(monkeypatch):
    monkeypatch.setattr(waiting_port, "build_waiting_response", failing_once(waiting_port.build_waiting_response))
    [port] = free_loopback_ports(1)
    with logged("connection_failed"):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(JoinWaitReporter().run, f"127.0.0.1:{port}")
            await trio.testing.wait_all_tasks_blocked()
            assert await responses_to_two_requests(port) == [b"", b"503"]
            nursery.cancel_scope.cancel()


async def test_the_ports_of_a_takeover_go_on_responding(monkeypatch):
    monkeypatch.setattr(waiting_port, "build_waiting_response", failing_once(waiting_port.build_waiting_response))
    monkeypatch.setattr(waiting_port, "_CONNECTIONS_MAX", 1)
    with bind("127.0.0.1:0", shared=False) as bound, logged("connection_failed"):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(takeover._serve_503_responses, [bound], None, b"\0")
            assert await responses_to_two_requests(bound.getsockname()[1]) == [b"", b"503"]
            nursery.cancel_scope.cancel()
