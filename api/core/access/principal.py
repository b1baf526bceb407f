"""Who a request is from, and what a decision may need to know of the request."""

from collections.abc import Callable, Mapping
from dataclasses import field
from functools import lru_cache
from typing import Literal

import msgspec
from blake3 import blake3

from api.core.access.external import ExternalUser, stand_in_name
from api.core.access.policies.condition_keys import tag_keys
from api.core.access.policies.decision import Caller
from api.core.access.sessions import Session
from api.runtime.http.messages import Notes, Request
from api.runtime.http.records import record
from api.runtime.http.timestamps import iso_second
from cluster.errors import Refused
from metaraft.protocol.iam.changes import Subjects
from metaraft.protocol.iam.rates import Rates

type Facts = Mapping[str, str | tuple[str, ...]]
"""Values of condition keys, by the key in lower case."""

_BY_HEADER = {
    "user-agent": "aws:useragent",
    "referer": "aws:referer",
    "if-match": "s3:if-match",
    "if-none-match": "s3:if-none-match",
}


@record
class Principal:
    """The identity behind a request.

    `name` is the canonical id of its account, recorded as the owner of what it creates (root's: its access key);
    `display_name` is for people. `root` is the operator's key. `access_key` (empty for root) and `secret` are the key
    that the request was signed with. `session`: the temporary credentials that it was signed with instead. `identity`:
    what policies decide by, None if there are none: then it is the root of its account. `subjects`: the access rules
    that the principal was made from.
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
    """The user whose share of an API process its requests use, with that user's `rates`. All keys and sessions of a
    user have the same sender, and no caller can choose it."""
    rates: Rates | None = field(default=None, compare=False)
    external: ExternalUser | None = field(default=None, compare=False)

    @property
    def caller(self) -> Caller:
        """What policies decide by."""
        return self.identity or _account(self.name, self.kind)

    @property
    def user_name(self) -> str:
        """The IAM user that has its access keys. Empty for root and for a role."""
        return stand_in_name(self.external) if self.external else str(self.caller.facts.get("aws:username", ""))

    def note(self, notes: Notes) -> None:
        """Name the caller in the notes for the logs."""
        notes.user, notes.account = self.display_name, self.name
        notes.access_key = self.access_key or notes.access_key  # authentication noted that of root or a session


class Context(msgspec.Struct, frozen=True):
    """What a decision may need to know of a request: the peer's address by its socket, and the values of condition
    keys, which are only looked up if a policy has conditions."""

    client: str = ""
    facts: Callable[[], Facts] = dict

    def with_facts(self, more: Facts) -> "Context":
        """The same with more condition keys, which the body of the request has."""
        return Context(self.client, lambda: {**self.facts(), **more})


@lru_cache(maxsize=4096)
def account_id(canonical_id: str) -> str:
    """The 12 digits by which ARNs name an account."""
    digest = blake3(canonical_id.encode(), derive_key_context="trilith 2026 account id v1").digest(8)
    return f"{int.from_bytes(digest) % 10**12:012}"


@lru_cache(maxsize=4096)
def _account(canonical_id: str, kind: Literal["root", "user", "anonymous"]) -> Caller:
    if kind == "anonymous":
        return Caller()
    number = account_id(canonical_id)
    arn = f"arn:aws:iam::{number}:root"
    return Caller("root", canonical_id, number, arn, superuser=kind == "root", facts={"aws:userid": number})


def common_facts(request: Request, now: float) -> dict[str, str | tuple[str, ...]]:
    """The condition keys that do not depend on the dialect. `now` is the wall clock in Unix seconds."""
    facts: dict[str, str | tuple[str, ...]] = {
        "aws:sourceip": (request.client, *request.claimed) if request.claimed else request.client,
        "aws:securetransport": "true" if request.scheme == "https" else "false",
        "aws:viaawsservice": "false",
        "aws:currenttime": iso_second(int(now * 1000)),
        "aws:epochtime": str(int(now)),
    }
    if request.tls_version:
        facts["s3:tlsversion"] = request.tls_version
    facts |= {key: request.headers[name] for name, key in _BY_HEADER.items() if name in request.headers}
    if request.method not in ("GET", "HEAD") and facts.get("s3:if-none-match") != "*":
        facts.pop("s3:if-none-match", None)  # S3 accepts only `*`, so policies require this key to prevent overwrites
    return facts


def tag_facts(tags: Mapping[str, str]) -> dict[str, str | tuple[str, ...]]:
    """The condition keys of the tags that a request gives to an object."""
    if not tags:
        return {}
    return {**tag_keys("s3:requestobjecttag", tags), "s3:requestobjecttagkeys": tuple(tags)}


ANONYMOUS = Principal("", "anonymous")


def denied(principal: Principal, what: str, hint: str = "") -> Refused:
    """The refusal: Unauthorized without a key, AccessDenied with one. Reveals nothing about what exists."""
    if principal.kind == "anonymous":
        return Refused("Unauthorized", "this needs a key: Authorization: Bearer ACCESS:SECRET, or HTTP Basic")
    return Refused("AccessDenied", f"{principal.display_name or principal.name!r} may not {what} here{hint}")
