"""Checks policies and explains decisions, on the operator port. Needs the root key:

    POST /access/check?bucket=                      200 {"statements": 2}, or why the policy in the body is refused
    POST /access/explain?user=&action=&resource=    200 {"allowed": true, "reason": "..."}

Both use the code that serves requests, and change nothing. A policy in the body of `explain` replaces that of the
bucket. `user` stands for a key without a policy of its own; if the user has no key that works, the response has a
`note`. `access_key` instead of `user` is one key of it; without both, the request is anonymous. Parameters with a colon
are condition keys, such as `aws:SourceIp`; others are those of the call itself.
"""

import time
from collections.abc import Mapping
from dataclasses import replace

from api.access.authorizer import Authorizer, Check
from api.access.call import Call
from api.access.identities import identity_of
from api.access.policies.actions import ACTIONS, action_of, matching_actions
from api.access.policies.decision import Caller
from api.access.policies.document import Policy, parse
from api.access.policies.faults import PolicyFault
from api.access.principal import ANONYMOUS, Context, Facts, Principal, common_facts
from api.http.messages import Request, Response, parse_query
from api.native.bodies import json_response, read_whole
from api.native.errors import no_route
from api.native.headers import known_parameters
from api.operations.commits import read
from api.operations.permissions.bucket_access import POLICY_BODY_BYTES_MAX, BucketAccess
from api.operator.schema import Explanation, PolicyChecked
from cluster.errors import Refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.iam.model import AccessKey, Entity, ManagedPolicy
from metaraft.protocol.iam.queries import (
    AccessKeysFound,
    AppliedPolicy,
    EntityFound,
    GetEntity,
    GetIdentity,
    GetPolicyDocument,
    IdentityFound,
    ListAccessKeys,
)

PREFIX = b"/access/"
"""Prefix of all paths of this module."""


class AccessHandlers:
    """Handles requests about access rules."""

    def __init__(self, authorizer: Authorizer, access: BucketAccess, meta: Metadata) -> None:
        self._authorizer = authorizer
        self._access = access
        self._meta = meta

    async def handle(self, request: Request, principal: Principal) -> Response:
        """The response to a request of root. Raises TrilithErrors."""
        handlers = {b"check": self._check, b"explain": self._explain}
        handler = handlers.get(request.path.removeprefix(PREFIX))
        if handler is None or request.method != "POST":
            raise no_route(request, () if handler is None else ("POST",), (PREFIX,))
        call = Call(principal, request.deadline, request.request_id, notes=request.notes)
        return await handler(request, parse_query(request.query), call)

    async def _check(self, request: Request, query: Mapping[str, str], call: Call) -> Response:
        known_parameters(query, "bucket")
        document = await read_whole(request, POLICY_BODY_BYTES_MAX, limit="policy_body_bytes_max")
        if "bucket" in query:
            context = Context(request.client, lambda: common_facts(request, time.time()))
            policy = await self._access.check_policy(query["bucket"], document, call, context)
        else:
            policy = _parse_identity(document)
        return json_response(200, PolicyChecked(len(policy.statements)))

    async def _explain(self, request: Request, query: Mapping[str, str], call: Call) -> Response:
        conditions = {name.lower(): value for name, value in query.items() if ":" in name}
        own = {name: value for name, value in query.items() if ":" not in name}
        known_parameters(own, "user", "access_key", "action", "resource")

        def facts() -> Facts:
            return common_facts(request, time.time()) | conditions

        check = _check_of(own.get("action", ""), own.get("resource", ""), Context(request.client, facts))
        document = await read_whole(request, POLICY_BODY_BYTES_MAX, limit="policy_body_bytes_max")
        policy = parse(document, "bucket", check.bucket) if document else None
        caller, note = await self._of_user(own, call) if "user" in own else (await self._of_key(own, call), "")
        if isinstance(caller, str):
            return json_response(200, Explanation(allowed=False, reason=f"denied: {caller}"))
        decision = await self._authorizer.explain(caller, check, call, policy)
        return json_response(200, Explanation(decision.allowed, str(decision), note))

    async def _of_user(self, query: Mapping[str, str], call: Call) -> tuple[Caller, str]:
        """The caller of a user's key that has no policy of its own, and a note if no key of the user works."""
        name = query["user"]
        if "access_key" in query:
            raise Refused("InvalidArgument", "user and access_key name a caller each; give one of them")
        try:
            listed = await read(self._meta, ListAccessKeys(Entity("user", "", name)), call)
            found = await self._identity(listed, call)
        except Refused as error:
            if error.code != "NoSuchEntity":
                raise
            if name == "root":
                return call.principal.caller, ""
            raise Refused("NoSuchUser", f"there is no user {name[:80]!r}") from None
        note = ""
        if all(map(_unusable, listed.keys)):
            note = f"the user {name!r} has no access key that works; this is the answer for a new one"
        return replace(identity_of(found).caller, key_policy=None), note

    async def _of_key(self, query: Mapping[str, str], call: Call) -> Caller | str:
        """Whose request it is, or why it is refused whatever it asks for."""
        access_key = query.get("access_key")
        if access_key is None:
            return ANONYMOUS.caller
        if access_key == call.principal.name:
            return call.principal.caller
        found = await read(self._meta, GetIdentity(access_key), call)
        return _unusable(found.key) or identity_of(found).caller

    async def _identity(self, listed: AccessKeysFound, call: Call) -> IdentityFound:
        """What `GetIdentity` returns for a key of the user. Without a key, the policies are read one by one."""
        if listed.keys:
            return await read(self._meta, GetIdentity(listed.keys[0].access_key), call)
        user = listed.user
        entity = Entity("user", user.account, user.name)
        found = await read(self._meta, GetEntity(entity), call)
        policies = await self._policies(entity, found, call)
        for group in found.groups:
            source = Entity("group", group.account, group.name)
            policies += await self._policies(source, await read(self._meta, GetEntity(source), call), call)
        boundary = None if found.boundary is None else await self._managed(entity, found.boundary, call)
        return IdentityFound(AccessKey("", user.name, b""), user, tuple(policies), boundary, 0)

    async def _policies(self, source: Entity, found: EntityFound, call: Call) -> list[AppliedPolicy]:
        inline = [
            AppliedPolicy(name, (await read(self._meta, GetPolicyDocument(source, name), call)).document, source)
            for name in found.inline
        ]
        return inline + [await self._managed(source, policy, call) for policy in found.attached]

    async def _managed(self, source: Entity, policy: ManagedPolicy, call: Call) -> AppliedPolicy:
        managed = Entity("policy", policy.account, policy.name)
        found = await read(self._meta, GetPolicyDocument(managed), call)
        return AppliedPolicy(policy.name, found.document, source, managed)


def _unusable(key: AccessKey) -> str:
    """Why a key does not work; empty if it does."""
    if not key.active:
        return "the access key is inactive"
    return "the access key has expired" if 0 < key.expires_ms <= time.time() * 1000 else ""


def _parse_identity(document: bytes) -> Policy:
    try:
        return parse(document, "identity")
    except Refused as error:
        if "Principal: " not in error.message:
            raise
        raise Refused(error.code, f"{error.message}; to check it as that of a bucket, name the bucket") from None


def _check_of(action: str, resource: str, context: Context) -> Check:
    """The decision to be explained. Raises Refused (InvalidArgument)."""
    try:
        actions = matching_actions(action if ":" in action else action_of(action))
    except PolicyFault as fault:
        raise Refused("InvalidArgument", f"action: {fault}") from None
    name = next(iter(actions))
    if len(actions) != 1 or not name.startswith("s3:"):
        raise Refused("InvalidArgument", f"action is {action[:80]!r}; it must be one of S3, such as s3:GetObject")
    bucket, _, key = resource.removeprefix("arn:aws:s3:::").removeprefix("s3://").partition("/")
    match ACTIONS[name]:
        case "object" if not (bucket and key):
            raise Refused("InvalidArgument", f"{name} is about an object: the resource must be BUCKET/KEY")
        case "bucket" if not bucket or key:
            hint = f"; for a part of it, add the condition key s3:prefix={key}" if key and "List" in name else ""
            raise Refused("InvalidArgument", f"{name} is about a bucket: the resource must be BUCKET{hint}")
        case "object" | "bucket":
            return Check(name, bucket, key, context)
        case _:
            return Check(name, "", "", context)
