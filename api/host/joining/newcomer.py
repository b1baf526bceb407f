"""Makes a host of `trilith autojoin` part of the cluster: it creates the cluster, or joins through any host that
invites it.

New hosts join one at a time, because two inviting hosts could assign the same node names, or move the same metadata
member, to different new hosts. A new host first announces that it is joining, and then checks that no other new host
has announced the same.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import replace
from itertools import count
from pathlib import Path
from typing import cast

import trio

from api.client.terminal import print_error, print_result
from api.host.first_start import create_cluster, is_external_address
from api.host.joining.join import complete_join, fetch_and_write_host_files, has_stored_join_response
from api.host.joining.peers import RETRY_S, RETRY_S_MAX, Peers, reason_to_delay_cluster_creation
from api.host.joining.protocol import GetNewcomer, Newcomer, Request, Response
from api.host.spec import HostSpec
from cluster.config import FILE_NAME
from cluster.errors import TrilithError, Unavailable
from cluster.local.create import DRAFT_NAME
from cluster.local.restored import JOINING_FILE, SET_ASIDE_PREFIX
from cluster.tasks import leaf_exceptions
from cluster.twin_files import find_disks_in_subfolders, has_format_file
from trilith._backoff import Backoff

_BACKOFF = Backoff(RETRY_S, RETRY_S_MAX)


class JoiningHost:
    """Brings one new host into the cluster. `report` is called with the reason whenever the host has to wait."""

    def __init__(self, spec: HostSpec, peers: Peers, report: Callable[[str], None]) -> None:
        self._spec = spec
        self._folder = spec.folder
        self._peers = peers
        self._report = report
        self._is_joining = has_stored_join_response(spec.folder)
        self._is_creating = False
        self._inviter = peers.names()[0]

    async def answer_polls_from_peers(self, complete: trio.Event) -> None:
        """Tell the other hosts, when they poll, that this host wants to join. Runs until `complete` is set."""
        while not complete.is_set():
            with print_and_suppress_errors():  # the name of this host may not resolve yet
                await self._peers.serve(self._respond, complete)
                return
            await trio.sleep(RETRY_S)

    async def create_or_join_cluster(self) -> None:
        """Create the cluster or get admitted to it, so that the folder has a configuration and keys.

        Raises Refused if the cluster cannot be created.
        """
        for attempt in count(1):
            if not has_stored_join_response(self._folder):
                if not (inviting := await self._wait_until_allowed_to_join()):
                    self._is_creating = True
                    (self._folder / JOINING_FILE).unlink(missing_ok=True)
                    made = await run_blocking_step(create_cluster, self._spec_for_new_cluster())
                    print_result(f"made cluster {made.cluster_id} in {made.base}")
                    return
                self._inviter = sorted(inviting)[(attempt - 1) % len(inviting)]
                self._report(f"joining the cluster of {self._inviter}")
            with print_and_suppress_errors():
                token = self._peers.token(self._inviter)
                await run_blocking_step(
                    fetch_and_write_host_files, token, self._folder, self._peers.own, None, self._spec.disks
                )
                return
            await self._back_off(attempt)

    async def finish_joining(self) -> None:
        """Add this host's disks and members to the cluster. The supervisor must be running."""
        for attempt in count(1):
            self._is_joining = True
            with print_and_suppress_errors():
                await run_blocking_step(complete_join, self._peers.token(self._inviter), self._folder)
            if not (self._folder / JOINING_FILE).exists():
                return
            await self._back_off(attempt)

    def _spec_for_new_cluster(self) -> HostSpec:
        """Return the spec from which this host creates the cluster.

        It omits the listen addresses, which apply to one start only and must not be stored in the new cluster.
        """
        address, listen = (self._peers.own, None) if is_external_address(self._peers.own) else (None, self._peers.own)
        return replace(self._spec, address=address, listen=listen, admin_listen=None, insecure_listen=False)

    async def _back_off(self, attempt: int) -> None:
        """Back off after a failure, and let other new hosts join in the meantime."""
        self._is_joining = False
        await trio.sleep(_BACKOFF.delay_after_failures(attempt))

    async def _wait_until_allowed_to_join(self) -> list[str]:
        """Wait until no other new host is joining, and return the hosts that invite this host. An empty list means that
        this host creates the cluster."""
        while True:
            with print_and_suppress_errors():
                answers = await self._peers.poll_hosts()
                joining = sorted(name for name, one in answers.newcomers.items() if one.is_joining)
                if not answers.inviting:
                    self._is_joining = False
                    if (
                        reason := reason_to_delay_cluster_creation(
                            self._own_status(), answers.newcomers, answers.silent
                        )
                    ) is None:
                        return []
                    self._report(reason)
                elif joining:
                    # If two hosts try to join at the same time, the host whose name sorts first goes first.
                    self._is_joining &= self._peers.own < joining[0]
                    self._report(f"waiting until {joining[0]} has joined")
                elif self._is_joining:
                    return answers.inviting
                else:
                    self._is_joining = True
                    continue
            await trio.sleep(RETRY_S)

    async def _respond(self, request: Request) -> Response:
        if self._is_creating or not isinstance(request, GetNewcomer):
            raise Unavailable("NoInvitation", f"{self._peers.own} is not part of a cluster yet")
        return self._own_status()

    def _own_status(self) -> Newcomer:
        is_unused = has_no_cluster_data(self._folder, self._spec.disks)
        return Newcomer(self._peers.own, tuple(self._peers.names()), is_unused, self._is_joining)


def has_no_cluster_data(folder: Path, disks: tuple[str, ...]) -> bool:
    """Return whether a host has no data of any cluster. The leftovers of an interrupted cluster creation do not
    count."""
    if (folder / FILE_NAME).exists() or has_stored_join_response(folder) or any(folder.glob(f"{SET_ASIDE_PREFIX}-*")):
        return False
    has_data = (
        any(map(has_format_file, disks)) or any(find_disks_in_subfolders(folder)) or any(folder.glob("*/journal"))
    )
    return not has_data or (folder / DRAFT_NAME).exists()


async def run_blocking_step[*Arguments, T](step: Callable[[*Arguments], T], *arguments: *Arguments) -> T:
    """Run a blocking step in a thread. A cancellation abandons the thread, so the step must be safe to interrupt."""
    return await trio.to_thread.run_sync(step, *arguments, abandon_on_cancel=True)


@contextmanager
def print_and_suppress_errors() -> Iterator[None]:
    """Print and suppress the errors of a step that will be retried."""
    try:
        yield
    except* (TrilithError, OSError) as errors:
        for error in leaf_exceptions(errors):
            print_error(cast(TrilithError | OSError, error))
