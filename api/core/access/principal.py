"""The identity behind a request, and the attributes of the request that authorization decisions use."""

from collections.abc import Callable, Mapping
from dataclasses import field
from functools import lru_cache
from typing import Literal

import msgspec
from blake3 import blake3

from api.core.access.external import ExternalUser, iam_name_for_external_identity
from api.core.access.policies.condition_keys import prefixed_tag_condition_keys
from api.core.access.policies.decision import Caller
from api.core.access.sessions import Session
from api.runtime.http.messages import Request, RequestLogFields
from api.runtime.http.records import record
from api.runtime.http.timestamps import iso_time_in_seconds
from cluster.errors import Refused
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.iam.rates import Rates

type ConditionValues = Mapping[str, str | tuple[str, ...]]
"""The values of a request's condition keys, keyed by lower-case name."""

_CONDITION_KEY_BY_HEADER = {
    "user-agent": "aws:useragent",
    "referer": "aws:referer",
    "if-match": "s3:if-match",
    "if-none-match": "s3:if-none-match",
}


@record
class Principal:
    """The identity behind a request.

    * `name` is the canonical id of the account, which is recorded as the owner of what the request creates. For root it
      is the access key. `display_name` is for people.
    * `kind` is `root` for the operator's key.
    * `access_key` (empty for root) and `secret` are the key that signed the request. `session` has the temporary
      credentials that signed it instead.
    * `identity` is what policies evaluate. It is None if there are no policies; the principal is then the root of its
      account.
    * `subjects` identifies the access rules that the principal was built from.
    """

    name: str
    kind: Literal["root", "user", "anonymous"]
    display_name: str = ""
    access_key: str = ""
    secret: str = field(default="", repr=False, compare=False)
    identity: Caller | None = field(default=None, repr=False, compare=False)
    session: Session | None = field(default=None, repr=False)
    subjects: Subjects = field(default=(), repr=False, compare=False)
    sender: str = field(default="", compare=False)
    """The name of the user whose fair share and rate limits (`rates`) the principal's requests count against.

    All keys and sessions of a user have the same sender, and no caller can choose it.
    """
    rates: Rates | None = field(default=None, compare=False)
    external: ExternalUser | None = field(default=None, compare=False)

    @property
    def caller(self) -> Caller:
        """The identity that policies evaluate for this principal."""
        return self.identity or _account_root_caller(self.name, self.kind)

    @property
    def user_name(self) -> str:
        """The name of the IAM user that owns the principal's access keys. Empty for root and for a role."""
        return (
            iam_name_for_external_identity(self.external)
            if self.external
            else str(self.caller.facts.get("aws:username", ""))
        )

    def add_to_log_fields(self, log_fields: RequestLogFields) -> None:
        """Record the caller's name, account and access key in the request's log fields."""
        log_fields.user, log_fields.account = self.display_name, self.name
        # For root or a session, keep the access key that was recorded in the log fields during authentication.
        log_fields.access_key = self.access_key or log_fields.access_key


class Context(msgspec.Struct, frozen=True):
    """The attributes of a request that an authorization decision may need.

    `client` is the peer address of the socket. `facts` returns the values of the condition keys, and is only called if
    a policy has conditions.
    """

    client: str = ""
    facts: Callable[[], ConditionValues] = dict

    def with_condition_keys(self, more: ConditionValues) -> Context:
        """Return a copy of the context with additional condition keys, such as keys from the request body."""
        return Context(self.client, lambda: {**self.facts(), **more})


@lru_cache(maxsize=4096)
def account_id(canonical_id: str) -> str:
    """Derive the 12-digit account id that ARNs use from an account's canonical id."""
    digest = blake3(canonical_id.encode(), derive_key_context="trilith 2026 account id v1").digest(8)
    return f"{int.from_bytes(digest) % 10**12:012}"


@lru_cache(maxsize=4096)
def _account_root_caller(canonical_id: str, kind: Literal["root", "user", "anonymous"]) -> Caller:
    if kind == "anonymous":
        return Caller()
    number = account_id(canonical_id)
    arn = f"arn:aws:iam::{number}:root"
    return Caller("root", canonical_id, number, arn, superuser=kind == "root", facts={"aws:userid": number})


def common_condition_keys(request: Request, now: float) -> dict[str, str | tuple[str, ...]]:
    """Return the condition keys that are the same for the S3 API and the REST API. `now` is the wall clock in Unix
    seconds."""
    facts: dict[str, str | tuple[str, ...]] = {
        "aws:sourceip": (request.client, *request.claimed) if request.claimed else request.client,
        "aws:securetransport": "true" if request.scheme == "https" else "false",
        "aws:viaawsservice": "false",
        "aws:currenttime": iso_time_in_seconds(int(now * 1000)),
        "aws:epochtime": str(int(now)),
    }
    if request.tls_version:
        facts["s3:tlsversion"] = request.tls_version
    facts |= {key: request.headers[name] for name, key in _CONDITION_KEY_BY_HEADER.items() if name in request.headers}
    if request.method not in ("GET", "HEAD") and facts.get("s3:if-none-match") != "*":
        # S3 accepts only `If-None-Match: *` on a write, so policies test for the presence of this condition key to
        # prevent overwrites.
        facts.pop("s3:if-none-match", None)
    return facts


def tag_condition_keys(tags: Mapping[str, str]) -> dict[str, str | tuple[str, ...]]:
    """Return the condition keys for the tags that a request sets on an object."""
    if not tags:
        return {}
    return {**prefixed_tag_condition_keys("s3:requestobjecttag", tags), "s3:requestobjecttagkeys": tuple(tags)}


ANONYMOUS = Principal("", "anonymous")


def access_denied_error(principal: Principal, what: str, hint: str = "") -> Refused:
    """Return the error for a denied request: Unauthorized for an anonymous caller, otherwise AccessDenied. It reveals
    nothing about what exists."""
    if principal.kind == "anonymous":
        return Refused(
            "Unauthorized",
            "this request needs a key; send the header Authorization: Bearer ACCESS:SECRET, or use HTTP Basic",
        )
    return Refused("AccessDenied", f"{principal.display_name or principal.name!r} may not {what} here{hint}")
