"""Runs a transaction: authorizes its steps, plans them, stores their contents and commits once.

Only the commit decides conditions. If a source, an upload or a bucket's encryption has changed by then, the steps are
planned again.

A copy may read a snapshot, but not an object under SSE-C. A rename needs neither the restore of an archived object nor
the key of an SSE-C object. The uploads of a refused transaction still exist.
"""

from collections.abc import Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass

import msgspec
from blake3 import blake3

from api.core.access.call import Call
from api.core.operations.commits import commit
from api.core.operations.operations import Operations
from api.core.operations.transactions.permissions import StepAuthorizer
from api.core.operations.transactions.steps import Step, attribute_errors_to_step, failed_step_number
from api.runtime.http.conditions import add_failed_condition_header
from api.runtime.http.messages import RequestLogFields
from api.runtime.http.version_ids import normalize_for_idempotency_key
from cluster.errors import Refused, TrilithError, Unavailable, suppress_unavailable
from metaraft.protocol.commands.transactions import Transact
from metaraft.protocol.results import TransactionDone
lazy from api.core.operations.transactions.plan import TransactionPlan
lazy from api.core.operations.transactions.sources import SourceTracker

_REPLAN_ERRORS = frozenset({"SourceChanged", "UploadChanged", "EncryptionChanged", "NamedKeyChanged"})
"""The error codes of Unavailable which mean that a transaction's plan used outdated metadata, so its steps must be
planned again."""


@dataclass(frozen=True, slots=True)
class Transactions:
    """Runs transactions on top of the single-object operations."""

    operations: Operations

    async def run(
        self,
        steps: Sequence[Step],
        step_authorizer: StepAuthorizer,
        call: Call,
        log_fields: Sequence[RequestLogFields],
        *,
        is_token: bool = False,
    ) -> TransactionDone:
        """Apply all steps or none. `log_fields` has one log record for each step, which receives the step's
        authorization decision.

        A retry with the call's idempotency key gets the first result. Different steps under the same key count as a new
        transaction. With `is_token` they are refused instead (IdempotencyParameterMismatch), as S3 requires for a
        client token.

        Raises the errors of the individual operations, which identify their step (`failed_step_number`). After Refused
        and Unavailable nothing has changed. May also raise OutcomeUnknown.
        """
        request = ""
        if call.idempotency is not None:
            asked = msgspec.msgpack.encode(
                [(type(step).__name__, normalize_for_idempotency_key(step)) for step in steps], order="sorted"
            )
            request = self.operations.keys.mask_digest(blake3(asked).digest()).hex()
        # A retry gets the result of the first attempt, even if the retry itself would be denied. So the idempotency key
        # includes the user or role, not only the account.
        caller = call.principal.caller
        key = call.idempotency_key("Transact", "", "", (caller.parent_arn or caller.arn, None if is_token else request))
        try:
            done = await _TransactionRun(self.operations, steps, step_authorizer, log_fields, key, request).execute(
                call
            )
        except Refused as error:
            _check_token_matches_request(request, (error.detail or {}).get("request", request))
            if error.code == "PreconditionFailed":
                raise add_failed_condition_header(error) from None
            raise
        _check_token_matches_request(request, done.request)
        return done


@dataclass(slots=True)
class _TransactionRun:
    """Runs the attempts of one transaction request. `key` is their idempotency key, and `request` is a digest of the
    steps."""

    operations: Operations
    steps: Sequence[Step]
    step_authorizer: StepAuthorizer
    notes: Sequence[RequestLogFields]
    key: bytes | None
    request: str

    async def execute(self, call: Call) -> TransactionDone:
        try:
            await self._authorize_steps(call)
            return await self._plan_and_commit(call)
        except Refused as error:
            is_of_commit = "request" in (error.detail or {})
            if not is_of_commit and (earlier := await self._result_of_earlier_request(call)) is not None:
                return earlier
            if failed_step_number(error) is None and error.code in ("AccessDenied", "NoSuchBucket"):
                # An access rule changed before the commit; authorize again to find the transaction step that is denied.
                await self._authorize_steps(call)
            raise

    async def _authorize_steps(self, call: Call) -> None:
        for number, step in enumerate(self.steps):
            with self._attribute_block_to_step(number, call):
                await self.step_authorizer.authorize(step, call)

    @contextmanager
    def _attribute_block_to_step(self, number: int, call: Call) -> Iterator[None]:
        """Attribute the authorization decisions and errors in the block to the step with this number."""
        own, call.notes = call.notes, self.notes[number]
        try:
            with attribute_errors_to_step(number):
                yield
        finally:
            call.notes = own

    async def _plan_and_commit(self, call: Call) -> TransactionDone:
        operations, commits, unshared = self.operations, self.operations.commits, set[int]()
        while True:
            admitted = dict(call.admitted)
            try:
                async with AsyncExitStack() as stack:
                    plan = TransactionPlan(
                        operations, self.step_authorizer, SourceTracker(operations.objects), stack, unshared
                    )
                    await self._build_plan(plan, commits.with_new_deadline(call))
                    return await self._commit(plan, call)
            except TrilithError as error:
                number = failed_step_number(error)
                if number is None:
                    raise
                if error.code == "NotDurable" and number not in unshared:
                    unshared.add(number)
                    continue
                is_replaced = error.code == "NoSuchBucket" and admitted != call.admitted
                if not (is_replaced or error.code in _REPLAN_ERRORS) or commits.is_past_deadline(call):
                    raise
                operations.buckets.invalidate_cached_bucket(self.steps[number].name.bucket)

    async def _build_plan(self, plan: TransactionPlan, call: Call) -> None:
        for number, step in enumerate(self.steps):
            with self._attribute_block_to_step(number, call):
                await plan.add(number, step, call)
        await plan.store()

    async def _commit(self, plan: TransactionPlan, call: Call) -> TransactionDone:
        meta, commits = self.operations.meta, self.operations.commits
        call = commits.with_new_deadline(call)
        while True:
            try:
                done = await commit(meta, plan.build_command(self.request), call, self.key)
            except Unavailable as error:
                if error.code != "PutAgain" or commits.is_past_deadline(call):
                    raise
                for stored in plan.stored.values():
                    await stored.renew_chunks_after_refused_commit()
            else:
                for stored in plan.stored.values():
                    stored.mark_committed()
                return done

    async def _result_of_earlier_request(self, call: Call) -> TransactionDone | None:
        """Return the result of an earlier request with the same idempotency key, or None. If that request was refused,
        raise its error.

        The effects of the earlier request may be the reason why this request was refused before its commit; for
        example, a renamed source is gone.
        """
        if self.key is None:
            return None
        deadline = self.operations.commits.with_new_deadline(call).deadline
        with suppress_unavailable("NotApplied"):
            return await self.operations.meta.commit(
                Transact(()), deadline=deadline, key=self.key, trace_id=call.trace_id
            )
        return None


def _check_token_matches_request(request: str, first: str) -> None:
    if request != first:
        raise Refused(
            "IdempotencyParameterMismatch",
            "this client token has already been used for a request with different parameters",
        )
