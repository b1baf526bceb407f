"""Turns what an operator gives for a target into the row that stores it."""

import re
from contextlib import suppress
from dataclasses import replace
from typing import cast
from urllib.parse import unquote, urlsplit

import msgspec
from msgspec import UNSET

from api.core.events.notifications.schema import TargetChange
from api.core.events.senders import KINDS, Destination, load
from api.core.events.senders.webhook import new_signing_secret
from api.core.events.targets import destination_of, seal_credentials
from api.runtime.outbound.tls import tls_context
from cluster.errors import Refused
from cluster.sealing import Sealer
from metaraft.protocol.targets import LOSSES, Target, TargetKind

URL_CHARACTERS_MAX = 2048

_S3 = "s3+"
_SCHEMES = KINDS | {f"{_S3}http": "s3", f"{_S3}https": "s3"}
_BUCKET = re.compile(r"/([A-Za-z0-9._-]{1,255})/?")
_REGION = re.compile(r"[A-Za-z0-9._-]{0,63}")
_ACCESS_KEY = re.compile(r"[!-~]+")
_ADDRESS = re.compile(r"[0-9.]+|.*:.*")
_OF_STORES = ("bucket", "region", "bytes_per_s", "virtual_host", "losses")
_KIND_OF_FIELD = dict.fromkeys((*_OF_STORES, "session_token"), "s3") | {"signing_secret": "webhook"}


def kind_of(url: str) -> TargetKind:
    """Raises Refused (InvalidArgument)."""
    scheme, separator, _ = url.partition("://")
    if not separator or scheme.lower() not in _SCHEMES:
        raise _invalid(f"a target's URL begins with one of {', '.join(f'{one}://' for one in _SCHEMES)}")
    return cast(TargetKind, _SCHEMES[scheme.lower()])


def url_of(target: Target) -> str:
    """The URL as an operator gives it, without credentials."""
    return f"{_S3}{target.url}/{target.bucket}" if target.kind == "s3" else target.url


def changed(target: Target, change: TargetChange, sealer: Sealer) -> Target:
    """A target with the fields of a change, except `allow`. It imports the sender and reads files, so it blocks.

    Raises Refused (InvalidArgument, MissingExtra, NoClusterKey). No message quotes the URL, which may have a password.
    """
    given = {name: value for name, value in msgspec.structs.asdict(change).items() if value is not UNSET}
    if "url" in given:
        given = _from_url(given.pop("url"), target.kind) | given
    for name, kind in _KIND_OF_FIELD.items():
        if name in given and target.kind != kind:
            raise _invalid(f"only a target of the kind {kind} has {name}; this one is of the kind {target.kind}")
    if given.get("user", target.user) != target.user:
        given.setdefault("session_token", "")  # a token belongs to one access key
    secret_fields = {name: value for name, value in given.items() if name in Destination.__dataclass_fields__}
    destination = replace(_opened(target, sealer, is_replaced="secret" in given), **secret_fields)
    if target.kind == "webhook" and not destination.signing_secret:
        destination = replace(destination, signing_secret=new_signing_secret())
    if target.kind != "s3":
        load(target.kind).check(destination)
    elif not (_ACCESS_KEY.fullmatch(destination.user) and _ACCESS_KEY.fullmatch(destination.secret)):
        raise _invalid("another store needs an access key as the user, and its secret key")
    if destination.session_token and not _ACCESS_KEY.fullmatch(destination.session_token):
        raise _invalid("a session token is printable ASCII without spaces")
    if destination.ca or destination.certificate:
        tls_context(destination.ca, destination.certificate)
    public = {name: given[name] for name in ("url", "user", "ca", "format", *_OF_STORES) if name in given}
    sealed = seal_credentials(
        sealer,
        target.name,
        destination.secret,
        destination.certificate,
        destination.signing_secret,
        destination.session_token,
    )
    target = msgspec.structs.replace(target, **public, sealed=sealed)
    _check_options(target)
    return target


def _check_options(target: Target) -> None:
    if not _REGION.fullmatch(target.region) or not 0 <= target.bytes_per_s < 1 << 63:
        raise _invalid("a region has up to 63 letters, digits and hyphens, and a bandwidth is a number of bytes")
    if target.kind == "s3" and target.format != "aws":
        raise _invalid("only a target for notifications has a format; this one is another store")
    if not set(target.losses) <= set(LOSSES):
        raise _invalid(f"the losses that a target can allow are {', '.join(LOSSES)}")
    if target.virtual_host and _ADDRESS.fullmatch(urlsplit(target.url).hostname or ""):
        raise _invalid("a virtual host needs a URL with a name instead of an address")


def _opened(target: Target, sealer: Sealer, *, is_replaced: bool) -> Destination:
    """A target with its secrets in clear. If no cluster key opens them, only new secrets may replace them."""
    if target.sealed:
        try:
            return destination_of(target, sealer)
        except Refused as error:
            if not is_replaced:
                raise Refused(error.code, f"{error.message}; give its secrets again, or an empty secret") from None
    return Destination(target.url, target.user, ca=target.ca)


def _from_url(text: str, kind: TargetKind) -> dict[str, str]:
    """The fields that a URL sets. A login without a password is a token."""
    if kind_of(text) != kind:
        raise _invalid(f"the URL must stay one of the kind {kind}; add another target for another kind")
    if len(text) > URL_CHARACTERS_MAX or not text.isprintable() or "#" in text:
        raise _invalid(f"a target's URL has at most {URL_CHARACTERS_MAX} printable characters, and %23 for each #")
    try:
        url = urlsplit(text)
    except ValueError:
        raise _invalid("the target's URL has an invalid host") from None
    login, _, places = url.netloc.rpartition("@")
    if not all(map(_is_place, places.split(",") if kind in ("kafka", "nats", "amqp") else [places])):
        raise _invalid("the target's URL needs a host, and a port from 1 to 65535 if it has one")
    user, has_password, password = map(unquote, login.partition(":"))
    fields = {"user": user, "secret": password} if has_password else {"user": "", "secret": user} if user else {}
    if kind != "s3":
        return fields | {"url": f"{url.scheme}://{places}{url.path}{'?' if url.query else ''}{url.query}"}
    bucket = _BUCKET.fullmatch(url.path)
    if bucket is None or url.query:
        raise _invalid(f"the URL of another store is {_S3}https://HOST[:PORT]/BUCKET")
    return fields | {"url": f"{url.scheme.removeprefix(_S3)}://{places}", "bucket": bucket[1]}


def _is_place(text: str) -> bool:
    with suppress(ValueError):  # also an empty or long label of a name
        place = urlsplit(f"//{text}")
        return bool((place.hostname or "").encode("idna")) and place.port != 0
    return False


def _invalid(message: str) -> Refused:
    return Refused("InvalidArgument", message)
