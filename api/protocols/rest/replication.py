"""REST handlers and JSON types for the replication of a bucket. The rules use the same JSON as the AWS CLI."""

from dataclasses import dataclass
from urllib.parse import quote

import msgspec

from api.core.operations.replication.configuration import DOCUMENT_BYTES_MAX, Configuration, parse
from api.core.operations.replication.states import LinkState
from api.core.operations.replications import Replications
from api.protocols.rest.bodies import json_response, read_json, read_small_body
from api.protocols.rest.request import RestRequest
from api.runtime.http.messages import Response
from api.runtime.http.version_ids import version_id_of
from api.runtime.openapi.operations import described
from cluster.errors import Refused, translate_refusal
from cluster.limits import KIB
from cluster.text import decode_json
from metaraft.protocol.commands.replication import VerifyLinks
from metaraft.protocol.replication import DifferenceKind

WARNING_HEADER = "x-trilith-warning"
"""The response header for a warning about the target of a new replication rule, such as a missing feature. Its value is
percent-encoded."""

_WARNING_CHARACTERS_MAX = 600


class BucketReplication(msgspec.Struct):
    """The replication rules of a bucket, and in `links` the progress for each target. `tag` changes whenever the rules
    change; send it in `If-Match` for a conditional update. `sends_kms` is true if any rule replicates objects with
    SSE-KMS. In a cluster that was restored from a backup, replication starts out `paused`."""

    config: Configuration
    tag: str
    links: list[LinkState]
    sends_kms: bool
    paused: bool = False


class Failure(msgspec.Struct):
    """An object version whose last replication attempt failed."""

    target: str
    key: str
    version_id: str
    error: str


class Failures(msgspec.Struct):
    """A sample of the replication failures for each target."""

    failures: list[Failure]


class VerifyRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The request body that starts comparing a bucket with its replication targets. Without `target`, all targets are
    compared. `read` also compares the content. `repair` sends missing or different versions again, and `overwrite` does
    so even where the target has a newer object."""

    target: str = ""
    read: bool = False
    repair: bool = False
    overwrite: bool = False


class ReplicaDifference(msgspec.Struct):
    """A difference between the bucket and a replication target that a verification has found."""

    target: str
    kind: DifferenceKind
    key: str
    version_id: str
    detail: str


class ReplicaDifferences(msgspec.Struct):
    """The first differences of each kind that were found for each replication target."""

    differences: list[ReplicaDifference]


@dataclass(frozen=True, slots=True)
class ReplicationHandlers:
    """REST handlers for the replication of a bucket."""

    replications: Replications

    @described("get_replication", returns=BucketReplication)
    async def get(self, request: RestRequest) -> Response:
        """Get the bucket's replication rules, and the replication lag of each target."""
        found = await self.replications.get(request.bucket, request.call)
        if found is None:
            raise Refused("NoSuchRule", f"the bucket {request.bucket!r} has no replication rules")
        return json_response(200, BucketReplication(*found))

    @described("list_replication_failures", returns=Failures)
    async def failures(self, request: RestRequest) -> Response:
        """List a sample of the versions that could not be replicated."""
        found = await self.replications.failures(request.bucket, request.call)
        shown = [Failure(target, one.key, version_id_of(one), one.error) for target, one in found]
        return json_response(200, Failures(shown))

    @described("check_replication")
    async def check(self, request: RestRequest) -> Response:
        """Check the replication targets, and retry the failed versions immediately. Returns 204. The entries in `links`
        show `checking` until this is done."""
        await self.replications.request_target_check(request.bucket, request.call)
        return Response(204)

    @described("verify_replication", body=VerifyRequest)
    async def verify(self, request: RestRequest) -> Response:
        """Start comparing the bucket with its replication targets. Returns 204. The entries in `links` show the
        progress."""
        asked = (
            await read_json(request.http, VerifyRequest, KIB, what="a replication verification request")
            or VerifyRequest()
        )
        command = VerifyLinks(request.bucket, asked.target, asked.read, asked.repair, asked.overwrite)
        await self.replications.verify(command, request.call)
        return Response(204)

    @described("cancel_replication_verification")
    async def cancel(self, request: RestRequest) -> Response:
        """Cancel the comparisons with the replication targets, and discard their results. Returns 204."""
        command = VerifyLinks(request.bucket, request.query.get("target", ""), cancels=True)
        await self.replications.verify(command, request.call)
        return Response(204)

    @described("list_replication_differences", returns=ReplicaDifferences)
    async def differences(self, request: RestRequest) -> Response:
        """List a sample of the differences that the latest comparisons with the replication targets have found."""
        found = await self.replications.differences(request.bucket, request.call)
        shown = [ReplicaDifference(target, one.kind, one.key, one.version_id, one.detail) for target, one in found]
        return json_response(200, ReplicaDifferences(shown))

    @described("put_replication", body=Configuration, headers=("If-Match",))
    async def put(self, request: RestRequest) -> Response:
        """Replace the bucket's replication rules. Returns 204, with an `x-trilith-warning` header for each warning
        about the target of a new rule."""
        body = await read_small_body(request.http, DOCUMENT_BYTES_MAX, limit="replication_body_bytes_max")
        try:
            document = decode_json(body, dict[str, object])
        except ValueError as error:
            raise Refused("InvalidArgument", f"the replication rules must be a JSON object: {error}") from None
        return await self._replace_rules(request, parse(document))

    @described("delete_replication", headers=("If-Match",))
    async def delete(self, request: RestRequest) -> Response:
        """Remove the bucket's replication rules. Returns 204, even if there are none."""
        return await self._replace_rules(request, None)

    async def _replace_rules(self, request: RestRequest, new: Configuration | None) -> Response:
        condition = request.headers.get("if-match")
        with translate_refusal("RulesChanged", "PreconditionFailed"):
            warnings = await self.replications.put(
                request.bucket, new, request.call, condition and condition.strip('"')
            )
        return Response(
            204, tuple((WARNING_HEADER, quote(one[:_WARNING_CHARACTERS_MAX], safe=" `';:")) for one in warnings)
        )
