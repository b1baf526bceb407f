"""Handlers for the replication of a bucket, and their documents. The rules have the JSON of the AWS CLI."""

from dataclasses import dataclass
from urllib.parse import quote

import msgspec

from api.core.operations.replication.configuration import DOCUMENT_BYTES_MAX, Configuration, parse
from api.core.operations.replication.states import LinkState
from api.core.operations.replications import Replications
from api.protocols.rest.bodies import json_response, read_json, read_whole
from api.protocols.rest.request import NativeRequest
from api.runtime.http.messages import Response
from api.runtime.http.version_ids import id_of
from api.runtime.openapi.operations import described
from cluster.errors import Refused, refused_as
from cluster.limits import KIB
from cluster.text import decode_json
from metaraft.protocol.commands.replication import VerifyLinks
from metaraft.protocol.replication import DifferenceKind

WARNING = "x-trilith-warning"
"""A header of the response to new rules. It says, percent-encoded, what a target lacks."""

_WARNING_CHARACTERS_MAX = 600


class BucketReplication(msgspec.Struct):
    """The rules of a bucket, and how far each target is. `tag` changes with the rules, and is what `If-Match` names.
    `sends_kms` says whether any rule sends objects with SSE-KMS. A restored cluster is `paused` at first."""

    config: Configuration
    tag: str
    links: list[LinkState]
    sends_kms: bool
    paused: bool = False


class Failure(msgspec.Struct):
    """A version whose last attempt ended in an error."""

    target: str
    key: str
    version_id: str
    error: str


class Failures(msgspec.Struct):
    """Some failures for each target."""

    failures: list[Failure]


class VerifyRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Without a `target` all are compared. `read` compares the content too. `repair` sends again what is missing or
    differs, and with `overwrite` also where the target has a newer object."""

    target: str = ""
    read: bool = False
    repair: bool = False
    overwrite: bool = False


class ReplicaDifference(msgspec.Struct):
    """A finding of a verification."""

    target: str
    kind: DifferenceKind
    key: str
    version_id: str
    detail: str


class ReplicaDifferences(msgspec.Struct):
    """The first findings of each kind for each target."""

    differences: list[ReplicaDifference]


@dataclass(frozen=True, slots=True)
class ReplicationHandlers:
    """Requests on the replication of a bucket."""

    replications: Replications

    @described("get_replication", returns=BucketReplication)
    async def get(self, request: NativeRequest) -> Response:
        """The rules and the lag."""
        found = await self.replications.get(request.bucket, request.call)
        if found is None:
            raise Refused("NoSuchRule", f"the bucket {request.bucket!r} has no replication rules")
        return json_response(200, BucketReplication(*found))

    @described("list_replication_failures", returns=Failures)
    async def failures(self, request: NativeRequest) -> Response:
        """Some of the versions that could not be sent."""
        found = await self.replications.failures(request.bucket, request.call)
        shown = [Failure(target, one.key, id_of(one), one.error) for target, one in found]
        return json_response(200, Failures(shown))

    @described("check_replication")
    async def check(self, request: NativeRequest) -> Response:
        """Check the targets and retry the failed versions at once: 204. The links are `checking` until that is done."""
        await self.replications.check(request.bucket, request.call)
        return Response(204)

    @described("verify_replication", body=VerifyRequest)
    async def verify(self, request: NativeRequest) -> Response:
        """Begin to compare the bucket with its targets: 204. The links show the progress."""
        asked = await read_json(request.http, VerifyRequest, KIB, what="a verification") or VerifyRequest()
        command = VerifyLinks(request.bucket, asked.target, asked.read, asked.repair, asked.overwrite)
        await self.replications.verify(command, request.call)
        return Response(204)

    @described("cancel_replication_verification")
    async def cancel(self, request: NativeRequest) -> Response:
        """End the comparisons, and forget their findings: 204."""
        command = VerifyLinks(request.bucket, request.query.get("target", ""), cancels=True)
        await self.replications.verify(command, request.call)
        return Response(204)

    @described("list_replication_differences", returns=ReplicaDifferences)
    async def differences(self, request: NativeRequest) -> Response:
        """Some of the findings of the latest comparisons."""
        found = await self.replications.differences(request.bucket, request.call)
        shown = [ReplicaDifference(target, one.kind, one.key, one.version_id, one.detail) for target, one in found]
        return json_response(200, ReplicaDifferences(shown))

    @described("put_replication", body=Configuration, headers=("If-Match",))
    async def put(self, request: NativeRequest) -> Response:
        """Replace the rules: 204, with a header `x-trilith-warning` for each warning about the target of a new rule."""
        body = await read_whole(request.http, DOCUMENT_BYTES_MAX, limit="replication_body_bytes_max")
        try:
            document = decode_json(body, dict[str, object])
        except ValueError as error:
            raise Refused("InvalidArgument", f"the rules must be a JSON object: {error}") from None
        return await self._replace(request, parse(document))

    @described("delete_replication", headers=("If-Match",))
    async def delete(self, request: NativeRequest) -> Response:
        """Remove the rules: 204, also if there are none."""
        return await self._replace(request, None)

    async def _replace(self, request: NativeRequest, new: Configuration | None) -> Response:
        condition = request.headers.get("if-match")
        with refused_as("RulesChanged", "PreconditionFailed"):
            warnings = await self.replications.put(
                request.bucket, new, request.call, condition and condition.strip('"')
            )
        return Response(204, tuple((WARNING, quote(one[:_WARNING_CHARACTERS_MAX], safe=" `';:")) for one in warnings))
