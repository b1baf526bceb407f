"""Replaces a member: its slot is given to a successor with an empty disk, which becomes a voter once it has caught up.

* The successor's incarnation is chosen and stored next to the member's folder before any request is sent. So repeating
  the command completes a replacement that was interrupted at any point.
* The order of the steps makes the replacement safe. First the membership change is committed, so that the old disk
  stops counting. Then the old process exits on its own, and its folder is renamed. Only then is the successor's folder
  created at the old path, atomically.
* A successor is created only once. If its folder is lost afterwards, so are its votes and the log entries that it
  acknowledged. It is then replaced by a new successor, like any other member.
* A member that is added goes through the same steps, in a slot that has no predecessor. `metaraft.members.resize`
  promotes it.
* Nothing is deleted. The caller must hold the lock `replacement_state.lock_replacement`, and must have read the plan
  under that lock.
"""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

import trio

from cluster.config import FILE_NAME, MemberConfig
from cluster.errors import Refused, TrilithError, Unavailable
from cluster.local.sections import write_member_sections
from cluster.local.supervisor import RUN_NAME, request_node_start, wait_until_host_files_saved
from cluster.text import human_seconds, plural
from metaraft.members.folders import create_successor_folder, lock_journal, move_folder_aside, read_folder_incarnation
from metaraft.members.operator import (
    LEADER_TIMEOUT_DURING_COPY_S,
    POLL_INTERVAL_S,
    MembershipClient,
    is_retryable_change_error,
)
from metaraft.members.replacement_state import (
    ReplacementPlan,
    create_replacement_plan,
    delete_replacement_plan,
    was_folder_created,
)
from metaraft.protocol.messages import MembersResponse
from metaraft.raft.membership import LAG_ENTRIES_MAX, AddLearner, PromoteLearner, ReplaceVoter, SlotAssignment

REPLACE_VOTER_TIMEOUT_S = 5.0
"""How long the membership change that replaces a voter is retried. A new leader first needs responses from the other
members."""

OLD_PROCESS_EXIT_TIMEOUT_S = 30.0
"""How long to wait for the replaced member's process to exit. That process checks once a second whether it was
replaced."""

SUCCESSOR_TIMEOUT_S = 30.0
"""How long the replacement member may be unresponsive, both at its start and while it catches up, before the command
fails."""

PROGRESS_INTERVAL_S = 5.0
"""The minimum interval between two progress lines about the replacement member."""


class MemberReplacement:
    """Carries out or resumes the replacement of one member. `report` is called with a line for the user at each
    step."""

    def __init__(
        self, operator: MembershipClient, node: MemberConfig, plan: ReplacementPlan, report: Callable[[str], object]
    ) -> None:
        self._operator = operator
        self._config = operator.config
        self._node = node
        self._plan = plan
        self._report = report
        self._folder = self._config.path(node.directory)

    async def run(self) -> None:
        """Run the remaining steps of the replacement.

        Raises Refused if the replacement is not allowed, Unavailable (with advice) if a step times out, Corrupt if the
        plan's file is damaged, and OSError if the drive fails.
        """
        assigned = await self._assign_slot_to_successor()
        if not self._plan.other_host:
            if self._is_successor_folder_lost(assigned):
                self._choose_new_successor()
                assigned = await self._assign_slot_to_successor()
            await self._start_successor(assigned)
        elif not assigned.voter:
            self._report_commands_for_new_host()
        if not assigned.voter:
            await self._wait_until_successor_responds(assigned)
            await self._wait_for_successor_promotion()
        delete_replacement_plan(self._config, self._node, self._plan)
        name, plan = self._node.name, self._plan
        if assigned.joining:
            self._report(f"{name} has a copy of the metadata")
        else:
            self._report(f"{name} is replaced: the new member {plan.successor} is a voter (member number {plan.slot})")

    async def _assign_slot_to_successor(self) -> SlotAssignment:
        """Assign the old member's Raft slot to its replacement, wait until that is committed, and return the
        assignment."""
        plan, requested = self._plan, False
        deadline = trio.current_time() + REPLACE_VOTER_TIMEOUT_S
        while True:
            leader = await self._operator.wait_for_leader()
            assigned = leader.in_force.assignments.get(plan.slot)
            if assigned is not None and assigned.incarnation == plan.successor:
                if leader.committed:
                    if requested and assigned.retired:
                        self._report(
                            f"the replacement of member {plan.slot} is committed: the old disk is excluded from now on"
                        )
                    return assigned
            elif leader.in_force.is_replaced_or_removed(plan.slot, plan.successor):
                delete_replacement_plan(self._config, self._node, plan)
                raise Refused(
                    "ReplacedAgain",
                    f"{self._node.name} was replaced again or removed meanwhile; run the command again to start over",
                )
            else:
                requested = True
                await self._replace_voter(leader, last=trio.current_time() > deadline)
            await trio.sleep(POLL_INTERVAL_S)

    async def _replace_voter(self, leader: MembersResponse, *, last: bool) -> None:
        plan = self._plan
        try:
            if leader.slot == plan.slot:
                await self._operator.transfer_leadership_away(leader)
                self._report(f"{self._node.name} is no longer the leader")
            kind = ReplaceVoter if plan.slot in leader.in_force.assignments else AddLearner
            await self._operator.change_membership(kind(plan.slot, plan.successor, plan.address))
        except TrilithError as error:
            if last or not is_retryable_change_error(error):
                raise

    def _is_successor_folder_lost(self, assigned: SlotAssignment) -> bool:
        """Return whether the replacement member's folder was created earlier but is missing from this host."""
        made = assigned.voter or was_folder_created(self._config, self._node, self._plan.successor)
        return made and read_folder_incarnation(self._folder) != self._plan.successor

    def _choose_new_successor(self) -> None:
        lost = self._plan
        self._plan = create_replacement_plan(self._config, self._node, address=lost.address, other_host=lost.other_host)
        self._report(
            f"the folder of the replacement member {lost.successor} is lost; "
            f"starting over with the new member {self._plan.successor}"
        )

    async def _start_successor(self, assigned: SlotAssignment) -> None:
        write_member_sections(self._config.base, self._operator.config)
        if read_folder_incarnation(self._folder) != self._plan.successor:
            with await self._wait_for_old_process_exit():
                # The folder is checked again, because the wait for its lock may have been long.
                if read_folder_incarnation(self._folder) != self._plan.successor:
                    await trio.to_thread.run_sync(self._move_old_folder_aside)
                    await trio.to_thread.run_sync(self._create_successor_files, self._plan.address or assigned.address)
        if await self._is_successor_responding():
            return
        # Wait until `cluster.toml` is stored durably, or a power cut could lose the member's section in it.
        await trio.to_thread.run_sync(wait_until_host_files_saved, Path(self._config.base))
        if request_node_start(Path(self._config.base, RUN_NAME), self._node.name):
            self._report(f"the supervisor is restarting {self._node.name}")
        else:
            self._report(
                f"no supervisor is running on this host: start {self._node.name} now, in the same way as before"
            )

    def _report_commands_for_new_host(self) -> None:
        plan, name = self._plan, self._node.name
        self._report(
            f"on the new host, run: trilith member prepare {name} {plan.successor} --socket {plan.address}, "
            f"then start it: python -P -m metaraft --config {FILE_NAME} --node {name}"
        )

    async def _wait_for_old_process_exit(self) -> ExitStack:
        """Wait until the old process has released the member's folder, then lock the folder and return the lock."""
        deadline = trio.current_time() + OLD_PROCESS_EXIT_TIMEOUT_S
        while (lock := lock_journal(self._folder)) is None:
            if trio.current_time() > deadline:
                raise Unavailable(
                    "StillRunning",
                    f"the replaced member's process still uses {self._folder}; stop it, and run this command again",
                )
            await trio.sleep(POLL_INTERVAL_S)
        return lock

    def _move_old_folder_aside(self) -> None:
        aside = move_folder_aside(self._folder)
        if aside is not None:
            self._report(f"the old folder was renamed to {aside}; delete it when you no longer need it")

    def _create_successor_files(self, listen: str) -> None:
        create_successor_folder(self._config, self._node, self._plan.successor, listen=listen)
        self._report(f"created the new member's journal and database in {self._folder}")

    async def _is_successor_responding(self) -> bool:
        answer = await self._operator.fetch_membership_view(self._plan.slot)
        return answer is not None and answer.incarnation == self._plan.successor

    def _successor_unresponsive_error(self, assigned: SlotAssignment) -> Unavailable:
        plan, name = self._plan, self._node.name
        where = plan.address or assigned.address or self._node.dial or self._node.listen
        return Unavailable(
            "NotStarted",
            f"the new {name} (id {plan.successor}) does not respond at {where}: make sure that it is running, and run "
            "this command again. If it cannot run there, or its disk is bad, add --new-successor (and --socket, "
            "if the address was wrong) to start over with a new replacement",
        )

    async def _wait_until_successor_responds(self, assigned: SlotAssignment) -> None:
        deadline = trio.current_time() + SUCCESSOR_TIMEOUT_S
        while not await self._is_successor_responding():
            if trio.current_time() > deadline:
                raise self._successor_unresponsive_error(assigned)
            await trio.sleep(POLL_INTERVAL_S)

    async def _wait_for_successor_promotion(self) -> None:
        """Wait until the successor has caught up, and promote it to a voter. A newly added member only has to catch up.

        The wait continues for as long as the successor responds.
        """
        reported = ""
        report_at, deadline = 0.0, trio.current_time() + SUCCESSOR_TIMEOUT_S
        while True:
            asked_at = trio.current_time()
            leader = await self._wait_for_leader_through_outage()
            # Time spent waiting for a leader does not count towards the replacement member's timeout.
            deadline += trio.current_time() - asked_at
            assigned, lacks = leader.in_force.assignments.get(self._plan.slot), leader.lacking.get(self._plan.slot)
            if assigned is None or assigned.incarnation != self._plan.successor:
                raise Unavailable(
                    "ReplacedAgain", f"member {self._plan.slot} was replaced again meanwhile; run this command again"
                )
            if assigned.voter and leader.committed:
                return
            caught_up = lacks is not None and lacks <= LAG_ENTRIES_MAX
            if assigned.joining and caught_up:
                return
            if lacks is not None or await self._is_successor_responding():
                deadline = trio.current_time() + SUCCESSOR_TIMEOUT_S
            elif trio.current_time() > deadline:
                raise self._successor_unresponsive_error(assigned)
            try:
                if caught_up:
                    await self._operator.change_membership(PromoteLearner(self._plan.slot, self._plan.successor))
            except TrilithError as error:
                if not is_retryable_change_error(error):
                    raise
            if lacks is not None and trio.current_time() >= report_at:
                report_at = trio.current_time() + PROGRESS_INTERVAL_S
                if reported != (reported := await self._describe_progress(lacks)):
                    self._report(reported)
            await trio.sleep(POLL_INTERVAL_S)

    async def _wait_for_leader_through_outage(self) -> MembersResponse:
        """Return the leader's view of the membership. If there is no leader, report that and wait with a long
        timeout."""
        with suppress(Unavailable):
            return await self._operator.wait_for_leader()
        self._report(f"the members have no leader; waiting up to {human_seconds(LEADER_TIMEOUT_DURING_COPY_S)} for one")
        return await self._operator.wait_for_leader(LEADER_TIMEOUT_DURING_COPY_S)

    async def _describe_progress(self, lacks: int) -> str:
        found = await self._operator.client.status()
        for status in found:
            if status.slot == self._plan.slot and status.catch_up is not None:
                return status.catch_up.describe(status.name, {one.slot: one.name for one in found})
        return f"{self._node.name} is {plural(lacks, 'log entry', 'log entries')} behind"
