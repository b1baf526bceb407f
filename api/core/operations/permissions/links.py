"""Creates, lists, revokes and opens share links.

A link is a record in a setting of its bucket, so backups and `trilith check` treat it like the bucket's other settings.
The record contains no secret. The token in the URL is the link's id plus a hash of the record, keyed with the secret of
the access key that created the link. So a link stops working when that secret does, and each use of the link has that
key's current permissions.
"""

import base64
import hmac
import os
import re
import time
from collections.abc import Callable, Collection
from dataclasses import dataclass
from urllib.parse import quote

import msgspec
from blake3 import blake3

from api.core.access.authorizer import Authorizer
from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.principal import Context, Principal
from api.core.operations.buckets import Buckets
from api.core.operations.names import decode_key
from api.core.operations.operations import Operations
from api.core.operations.settings.setting import Setting
from api.runtime.http.version_ids import parse_version
from cluster.errors import Refused, suppress_refused
from metaraft.protocol.envelope import ObjectName

LINK_PARAMETER = "trilith-link"
"""The query parameter that carries a link's token. The query string of a request is never logged."""

LINK_SETTINGS = "links-"
"""The prefix of the names of the bucket settings that store links."""

LINKS_PER_USER_MAX = 1000
"""The maximum number of links of one user in one bucket, so that one reader cannot use up the bucket's capacity for
links."""

_TOKEN = re.compile(r"([0-9a-f]{12})[A-Za-z0-9_-]{24}")


class Link(msgspec.Struct, frozen=True, array_like=True):
    """A stored share link.

    `key` is a folder if it is empty or ends with a slash. Times are Unix seconds, and an `expires_s` of 0 means that
    the link never expires. `owner` is the ARN of the access key's user. The `salt` prevents using a token to test
    guesses of the secret.
    """

    id: str
    key: str
    version: str | None
    access_key: str
    owner: str
    created_s: int
    expires_s: int
    salt: bytes

    @property
    def is_folder(self) -> bool:
        return self.key[-1:] in ("", "/")

    def covers_key(self, key: str) -> bool:
        """Return whether a key is the link's object, or is in the link's folder."""
        return key.startswith(self.key) if self.is_folder else key == self.key

    def token(self, bucket: str, secret: str) -> str:
        """Compute the link's URL token, which is the value of the query parameter `LINK_PARAMETER`."""
        key = blake3(secret.encode(), derive_key_context="trilith 2026 link v1").digest()
        signed = (bucket, self.id, self.key, self.version, self.expires_s, self.salt)
        return self.id + base64.urlsafe_b64encode(blake3(msgspec.msgpack.encode(signed), key=key).digest(18)).decode()


_SHARDS = {digit: Setting(LINK_SETTINGS + digit, tuple[Link, ...]) for digit in "0123456789abcdef"}
"""The bucket settings that store links, keyed by the first hex digit of the link id. One setting holds about 400
links."""


def link_path(bucket: str, key: str, token: str) -> str:
    """Return the path and query of a link's URL.

    Slashes are percent-encoded if the key has a segment `.` or `..`, because browsers would otherwise remove that
    segment.
    """
    safe = "/" if {".", ".."}.isdisjoint(key.split("/")) else ""
    return f"/{bucket}/{quote(key, safe=safe)}?{LINK_PARAMETER}={token}"


async def read_links(buckets: Buckets, bucket: str, call: Call, now_s: float) -> list[Link]:
    """Return all unexpired links of a bucket, without authorizing the caller."""
    shards = [await shard.get(buckets, bucket, call) for shard in _SHARDS.values()]
    return [link for shard in shards for link in _unexpired(shard, now_s)]


async def remove_links(buckets: Buckets, bucket: str, link_ids: Collection[str], call: Call) -> None:
    """Revoke links, without authorizing the caller."""

    def without_links(before: tuple[Link, ...] | None) -> tuple[Link, ...] | None:
        return tuple(one for one in before or () if one.id not in link_ids) or None

    for digit in sorted({link_id[0] for link_id in link_ids}):
        await _SHARDS[digit].update(buckets, bucket, without_links, call, sorted(link_ids))


def _unexpired(links: tuple[Link, ...] | None, now_s: float) -> list[Link]:
    return [one for one in links or () if not 0 < one.expires_s <= now_s]


@dataclass(frozen=True, slots=True)
class Links:
    """Operations on share links. `now` is the wall clock."""

    operations: Operations
    authorizer: Authorizer
    keyring: Keyring
    now: Callable[[], float] = time.time

    async def create(
        self, bucket: str, key: str, version: str | None, lifetime_s: int, call: Call, context: Context
    ) -> Link:
        """Store a link that is valid for `lifetime_s` seconds, or forever if that is 0. The caller must be allowed to
        read what the link shares.

        Raises Refused (AccessDenied, NoSuchKey, InvalidArgument; TooManyLinks if the caller or the bucket has reached
        its limit).
        """
        principal, now_s = call.principal, int(self.now())
        if principal.kind == "anonymous" or principal.session is not None:
            raise Refused("AccessDenied", "a revocable link needs an access key, not temporary credentials")
        if key.startswith("/") or key in (".", ".."):
            raise Refused(
                "InvalidArgument", "the object key of a revocable link cannot begin with a slash, or be . or .."
            )
        # The link's random seed is derived from the idempotency key, so that a retry gets the same link.
        seed = call.idempotency_key("CreateLink", bucket, key, (version, lifetime_s)) or os.urandom(16)
        owner = self._access_key_of_principal(principal), principal.caller.arn
        link = Link(seed[:6].hex(), key, version, *owner, now_s, lifetime_s and now_s + lifetime_s, seed[6:])
        await self._require_link_target_readable(bucket, link, call, context)
        stored = await self._read_all_links(bucket, call)
        if (earlier := next((one for one in stored if one.id == link.id), None)) is not None:
            return earlier
        if sum(one.owner == link.owner for one in stored) < LINKS_PER_USER_MAX:
            with suppress_refused("BadSetting"):
                await self._replace_link(bucket, link.id, (link,), call)
                return link
        message = (
            f"too many links: a user can have at most {LINKS_PER_USER_MAX} links in a bucket, "
            "and a bucket about 6,000 in total; revoke some"
        )
        raise Refused("TooManyLinks", message)

    async def _require_link_target_readable(self, bucket: str, link: Link, call: Call, context: Context) -> None:
        if link.is_folder:
            if link.version is not None:
                raise Refused("InvalidArgument", "a link to a folder cannot specify a version")
            listing = context.with_condition_keys(
                {"s3:prefix": link.key and decode_key(link.key.encode()), "s3:delimiter": "/"}
            )
            await self.authorizer.require("s3:ListBucket", bucket, "", call, listing)
            return
        name = ObjectName(
            bucket, decode_key(link.key.encode()), None if link.version is None else parse_version(link.version)
        )
        await self.authorizer.authorize_read(name, call, context)
        try:
            await self.operations.objects.find(bucket, name.key, call, version=name.which)
        except Refused as error:
            await self.authorizer.hide_missing_object(error, bucket, name.key, call, context)
            raise

    async def list_links_visible_to_caller(self, bucket: str, call: Call, context: Context) -> list[Link]:
        """Return the caller's unexpired links, oldest first. A caller who may change the bucket's policy gets the links
        of all users."""
        is_manager = await self.authorizer.allows("s3:PutBucketPolicy", ObjectName(bucket, ""), call, context)
        found = [
            one
            for one in await self._read_all_links(bucket, call)
            if is_manager or self._principal_owns_link(call.principal, one)
        ]
        return sorted(found, key=lambda one: (one.created_s, one.id))

    async def revoke(self, bucket: str, link_id: str, call: Call, context: Context) -> None:
        """Revoke a link that is visible to the caller. Raises Refused (NoSuchLink) if there is no such link."""
        if not any(one.id == link_id for one in await self.list_links_visible_to_caller(bucket, call, context)):
            raise Refused("NoSuchLink", f"you have no link {link_id[:12]!r} in the bucket {bucket!r}")
        await self._replace_link(bucket, link_id, (), call)

    def url_path_if_link_creator(self, bucket: str, link: Link, principal: Principal) -> str | None:
        """Return the path and query of a link's URL, or None unless the principal's access key created the link. Only
        that key can compute the token."""
        is_own = principal.session is None and link.access_key == self._access_key_of_principal(principal)
        return link_path(bucket, link.key, link.token(bucket, principal.secret)) if is_own else None

    async def open(self, bucket: str, token: str, call: Call) -> tuple[Link, Principal] | None:
        """Verify the token of a share link, and return the link and the principal whose permissions the link has.
        Returns None if the link has expired, was revoked or never existed."""
        if (parsed := _TOKEN.fullmatch(token)) is None:
            return None
        stored: tuple[Link, ...] = ()
        with suppress_refused("NoSuchBucket"):
            stored = await _SHARDS[token[0]].get(self.operations.buckets, bucket, call) or ()
        if (link := next((one for one in _unexpired(stored, self.now()) if one.id == parsed[1]), None)) is None:
            return None
        known = await self.keyring.verify_secret(
            link.access_key,
            lambda secret: hmac.compare_digest(token, link.token(bucket, secret)),
            deadline=call.deadline,
            trace_id=call.trace_id,
        )
        return None if known is None else (link, known.principal)

    def _access_key_of_principal(self, principal: Principal) -> str:
        return principal.access_key or self.keyring.root_key

    def _principal_owns_link(self, principal: Principal, link: Link) -> bool:
        """Return whether a link belongs to the principal. An access key with its own policy does not own the links of
        its user's other keys."""
        if principal.kind == "anonymous" or principal.session is not None:
            return False
        caller = principal.caller
        return link.access_key == self._access_key_of_principal(principal) or (
            link.owner == caller.arn and caller.key_policy is None
        )

    async def _read_all_links(self, bucket: str, call: Call) -> list[Link]:
        return await read_links(self.operations.buckets, bucket, call, self.now())

    async def _replace_link(self, bucket: str, link_id: str, new: tuple[Link, ...], call: Call) -> None:
        """Replace the link with this id by the links in `new`, and drop the expired links from the same bucket
        setting."""

        def with_link_replaced(before: tuple[Link, ...] | None) -> tuple[Link, ...] | None:
            return (*(one for one in _unexpired(before, self.now()) if one.id != link_id), *new) or None

        await _SHARDS[link_id[0]].update(self.operations.buckets, bucket, with_link_replaced, call, (link_id, len(new)))
