"""Operator API routes that validate policies and explain authorization decisions.

    POST /access/check?bucket=&kind=                200 {"statements": 2, "warnings": [...]}, or the validation error
    POST /access/explain?user=&action=&resource=    200 {"allowed": true, "reason": "..."}

Both routes use the code that authorizes real requests, and change nothing. A policy in the body of `explain` is
evaluated instead of the bucket's policy. `explain` also checks the named key with which an object is or would be
encrypted.

The query of `explain` selects the simulated caller. With `user`, the caller is an unrestricted access key of that user,
and the response has a `note` if the user has no usable key. With `access_key`, the caller is that key. With neither,
the caller is anonymous. A parameter with a colon in its name, such as `aws:SourceIp`, sets a condition key. All other
condition keys have the values of the `explain` request itself.
"""

import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from quart import Blueprint, ResponseReturnValue, jsonify

from api.core.access.call import Call
from api.core.access.check import Check
from api.core.access.identities import principal_with_policies
from api.core.access.policies.actions import ACTIONS, PAST_ACTIONS, action_for_operation, expand_action_pattern_strictly
from api.core.access.policies.condition_keys import oidc_provider_name
from api.core.access.policies.decision import Caller
from api.core.access.policies.document import Policy, parse
from api.core.access.policies.faults import PolicyFault
from api.core.access.policies.lint import lint, parse_new_policy
from api.core.access.policies.statements import Kind
from api.core.access.principal import ANONYMOUS, Context, Principal
from api.core.kms.explanations import explain_key_refusal
from api.core.kms.service import KeyService
from api.core.operations.commits import read
from api.core.operations.permissions.bucket_access import POLICY_BODY_BYTES_MAX, BucketAccess
from api.operator.request import request
from api.operator.schema import Explanation, PolicyChecked
from api.operator.user_identity import read_identity_without_key
from api.protocols.rest.bodies import read_small_body
from api.protocols.rest.headers import reject_unknown_parameters
from api.runtime.http.messages import parse_query
from api.runtime.openapi.operations import described
from cluster.errors import Refused
from cluster.oidc import OidcConfig
from metaraft.protocol.client import AccessMetadata, Metadata
from metaraft.protocol.iam.model import AccessKey, Entity
from metaraft.protocol.iam.queries import (
    GetIdentity,
    ListAccessKeys,
)

_OBJECT_TAGS = "s3:existingobjecttag/"


def access_blueprint(
    access: BucketAccess, keys: KeyService, meta: AccessMetadata, issuers: tuple[OidcConfig, ...]
) -> Blueprint:
    """Return the routes that validate policies and explain authorization decisions."""
    providers = [oidc_provider_name(each.issuer) for each in issuers]
    blueprint = Blueprint("access", __name__, url_prefix="/access")

    @blueprint.post("/check")
    @described(action="trilith:ReadUsers", body=dict[str, Any], returns=PolicyChecked, query=("bucket", "kind"))
    async def check_policy() -> ResponseReturnValue:
        """Validate the policy in the request body as a user policy, a bucket policy, or the trust policy of a role."""
        call, query, document = request.call(), request.parameters("bucket", "kind"), await _read_policy_from_body()
        kind = _policy_kind(query)
        if kind == "bucket":
            policy = await access.check_policy(query["bucket"], document, call, request.context())
        else:
            policy = _parse_user_or_trust_policy(document, kind)
        return jsonify(PolicyChecked(len(policy.statements), tuple(lint(policy, kind, providers))))

    @blueprint.post("/explain")
    @described(
        action="trilith:ReadUsers",
        body=dict[str, Any] | None,
        returns=Explanation,
        query=("action", "resource", "user", "access_key"),
    )
    async def explain() -> ResponseReturnValue:
        """Explain why a request would be allowed or denied. A policy in the body is used instead of the bucket
        policy."""
        call, query = request.call(), parse_query(request.query_string)
        conditions = {name.lower(): value for name, value in query.items() if ":" in name}
        own = {name: value for name, value in query.items() if ":" not in name}
        reject_unknown_parameters(own, "user", "access_key", "action", "resource")
        check = _build_authorization_check(own.get("action", ""), own.get("resource", ""), request.context(conditions))
        document = await _read_policy_from_body()
        policy = parse(document, "bucket", check.bucket) if document else None
        if policy is not None and check.key and any(key.startswith(_OBJECT_TAGS) for key in policy.condition_keys):
            # A series of such policies would reveal the object's tags.
            await access.authorizer.require("s3:GetObjectTagging", check.bucket, check.key, call, request.context())
        caller, remark = (
            await _caller_for_user(meta, own, call)
            if "user" in own
            else (await _caller_for_access_key(meta, own, call), "")
        )
        if isinstance(caller, str):
            return jsonify(Explanation(allowed=False, reason=f"denied: {caller}"))
        decision = await access.authorizer.explain(caller, check, call, policy)
        if decision.allowed and (refusal := await explain_key_refusal(keys, meta, caller, check, call)):
            return jsonify(Explanation(allowed=False, reason=f"denied: {refusal}", note=remark))
        return jsonify(Explanation(decision.allowed, str(decision), remark))

    return blueprint


async def _read_policy_from_body() -> bytes:
    return await read_small_body(request.message, POLICY_BODY_BYTES_MAX, limit="policy_body_bytes_max")


async def _caller_for_user(meta: Metadata, query: Mapping[str, str], call: Call) -> tuple[Caller, str]:
    """Return a caller that simulates an unrestricted access key of the user in `query`, and a remark for the response.

    The remark is empty unless the user has no usable access key.
    """
    name = query["user"]
    if "access_key" in query:
        raise Refused(
            "InvalidArgument", "the parameters user and access_key cannot be combined; specify only one of them"
        )
    try:
        listed = await read(meta, ListAccessKeys(Entity("user", "", name)), call)
        found = await (
            read(meta, GetIdentity(listed.keys[0].access_key), call)
            if listed.keys
            else read_identity_without_key(meta, listed.user, call)
        )
    except Refused as error:
        if error.code != "NoSuchEntity":
            raise
        if name == "root":
            return Principal(call.principal.name, "root").caller, ""
        raise Refused("NoSuchUser", f"there is no user {name[:80]!r}") from None
    remark = ""
    if all(map(_why_key_unusable, listed.keys)):
        remark = f"the user {name!r} has no usable access key; this result applies to a newly created key"
    return replace(principal_with_policies(found).caller, key_policy=None), remark


async def _caller_for_access_key(meta: Metadata, query: Mapping[str, str], call: Call) -> Caller | str:
    """Return the caller for the `access_key` in `query`, or the reason why every request with that key is refused."""
    access_key = query.get("access_key")
    if access_key is None:
        return ANONYMOUS.caller
    # All administrators act under the name of the root access key, so this comparison detects the root access key.
    if access_key == call.principal.name:
        return Principal(access_key, "root").caller
    found = await read(meta, GetIdentity(access_key), call)
    return _why_key_unusable(found.key) or principal_with_policies(found).caller


def _why_key_unusable(key: AccessKey) -> str:
    """Return the reason why an access key cannot be used, or the empty string if it is usable."""
    if not key.active:
        return "the access key is inactive"
    return "the access key has expired" if 0 < key.expires_ms <= time.time() * 1000 else ""


def _policy_kind(query: Mapping[str, str]) -> Kind:
    """Return the kind of policy (bucket, identity or trust) that the query parameters select.

    Raises Refused (InvalidArgument) if `kind` is not `trust`, or is combined with `bucket`.
    """
    if "kind" not in query:
        return "bucket" if "bucket" in query else "identity"
    if query["kind"] != "trust" or "bucket" in query:
        raise Refused(
            "InvalidArgument",
            "the parameter kind can only be 'trust' (the trust policy of a role), and cannot be combined with bucket",
        )
    return "trust"


def _parse_user_or_trust_policy(document: bytes, kind: Kind) -> Policy:
    try:
        return parse_new_policy(document, kind)
    except Refused as error:
        if kind == "trust" or (error.detail or {}).get("element") != "Principal":
            raise
        hint = (
            "to check a bucket policy, specify the bucket; to check the trust policy of a role, specify the kind trust"
        )
        raise Refused(error.code, f"{error.message}; {hint}") from None


def _build_authorization_check(action: str, resource: str, context: Context) -> Check:
    """Return the authorization check for an S3 action on a resource.

    Raises Refused (InvalidArgument) unless `action` is exactly one S3 action and `resource` has the form that it needs.
    """
    try:
        actions = expand_action_pattern_strictly(action if ":" in action else action_for_operation(action))
    except PolicyFault as fault:
        raise Refused("InvalidArgument", f"invalid action: {fault}") from None
    name = next(iter(actions), "")
    if len(actions) != 1 or not (name.startswith("s3:") or name in PAST_ACTIONS):
        raise Refused(
            "InvalidArgument", f"action is {action[:80]!r}; it must be a single S3 action, such as s3:GetObject"
        )
    bucket, _, key = resource.removeprefix("arn:aws:s3:::").removeprefix("s3://").partition("/")
    match ACTIONS[name]:
        case "object" if not (bucket and key):
            raise Refused("InvalidArgument", f"{name} applies to an object: the resource must be BUCKET/KEY")
        case "bucket" if not bucket or key:
            hint = (
                f"; to check a prefix of the bucket, add the condition key s3:prefix={key}"
                if key and "List" in name
                else ""
            )
            raise Refused("InvalidArgument", f"{name} applies to a bucket: the resource must be BUCKET{hint}")
        case "object" | "bucket":
            return Check(name, bucket, key, context)
        case _:
            return Check(name, "", "", context)
