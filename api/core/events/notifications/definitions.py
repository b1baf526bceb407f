"""Validates an operator's settings for a notification or replication target, and converts them to the stored Target."""

import re
from contextlib import suppress
from dataclasses import replace
from typing import cast
from urllib.parse import unquote, urlsplit

import msgspec
from msgspec import UNSET

from api.core.events.notifications.schema import TargetChange
from api.core.events.senders import KIND_BY_SCHEME, Destination, load_sender_module
from api.core.events.senders.webhook import new_signing_secret
from api.core.events.targets import decrypt_target_destination, encrypt_target_credentials
from api.runtime.outbound.tls import tls_context
from cluster.errors import Refused
from cluster.sealing import Sealer
from metaraft.protocol.targets import DROPPABLE_PROPERTIES, Target, TargetKind

URL_CHARACTERS_MAX = 2048

_S3_SCHEME_PREFIX = "s3+"
_SCHEMES = KIND_BY_SCHEME | {f"{_S3_SCHEME_PREFIX}http": "s3", f"{_S3_SCHEME_PREFIX}https": "s3"}
_BUCKET = re.compile(r"/([A-Za-z0-9._-]{1,255})/?")
_REGION = re.compile(r"[A-Za-z0-9._-]{0,63}")
_ACCESS_KEY = re.compile(r"[!-~]+")
_ADDRESS = re.compile(r"[0-9.]+|.*:.*")
_S3_ONLY_FIELDS = ("bucket", "region", "bytes_per_s", "virtual_host", "losses")
_KIND_OF_FIELD = dict.fromkeys((*_S3_ONLY_FIELDS, "session_token"), "s3") | {"signing_secret": "webhook"}


def target_kind_from_url(url: str) -> TargetKind:
    """Return the kind of target that a URL's scheme selects. Raises Refused (InvalidArgument) for an unknown scheme."""
    scheme, separator, _ = url.partition("://")
    if not separator or scheme.lower() not in _SCHEMES:
        raise _invalid_argument(f"a target's URL must begin with one of {', '.join(f'{one}://' for one in _SCHEMES)}")
    return cast(TargetKind, _SCHEMES[scheme.lower()])


def display_url(target: Target) -> str:
    """Return a target's URL in the form that an operator enters, without credentials."""
    return f"{_S3_SCHEME_PREFIX}{target.url}/{target.bucket}" if target.kind == "s3" else target.url


def apply_target_change(target: Target, change: TargetChange, sealer: Sealer) -> Target:
    """Return a copy of a target with all fields of a change applied, except `allow`.

    Blocks, because it imports the sender and reads files; call it in a thread. Raises Refused (InvalidArgument,
    MissingExtra, NoClusterKey). The errors never quote the URL, which may contain a password.
    """
    given = {name: value for name, value in msgspec.structs.asdict(change).items() if value is not UNSET}
    if "url" in given:
        given = _fields_from_url(given.pop("url"), target.kind) | given
    for name, kind in _KIND_OF_FIELD.items():
        if name in given and target.kind != kind:
            raise _invalid_argument(
                f"only a target of the kind {kind} has the setting {name}; this target is of the kind {target.kind}"
            )
    if given.get("user", target.user) != target.user:
        given.setdefault("session_token", "")  # the old session token is not valid for a new access key
    secret_fields = {name: value for name, value in given.items() if name in Destination.__dataclass_fields__}
    destination = replace(_unseal_destination(target, sealer, is_replaced="secret" in given), **secret_fields)
    if target.kind == "webhook" and not destination.signing_secret:
        destination = replace(destination, signing_secret=new_signing_secret())
    if target.kind != "s3":
        load_sender_module(target.kind).check(destination)
    elif not (_ACCESS_KEY.fullmatch(destination.user) and _ACCESS_KEY.fullmatch(destination.secret)):
        raise _invalid_argument("an S3 target needs an access key as its user, and the secret key as its secret")
    if destination.session_token and not _ACCESS_KEY.fullmatch(destination.session_token):
        raise _invalid_argument("a session token must consist of printable ASCII characters without spaces")
    if destination.ca or destination.certificate:
        tls_context(destination.ca, destination.certificate)
    public = {name: given[name] for name in ("url", "user", "ca", "format", *_S3_ONLY_FIELDS) if name in given}
    sealed = encrypt_target_credentials(
        sealer,
        target.name,
        destination.secret,
        destination.certificate,
        destination.signing_secret,
        destination.session_token,
    )
    target = msgspec.structs.replace(target, **public, sealed=sealed)
    _check_target_options(target)
    return target


def _check_target_options(target: Target) -> None:
    if not _REGION.fullmatch(target.region) or not 0 <= target.bytes_per_s < 1 << 63:
        raise _invalid_argument(
            "the region must have at most 63 letters, digits and hyphens, and the bandwidth must be a non-negative "
            "number of bytes"
        )
    if target.kind == "s3" and target.format != "aws":
        raise _invalid_argument("only a notification target has a message format; this target is an S3 store")
    if not set(target.losses) <= set(DROPPABLE_PROPERTIES):
        raise _invalid_argument(
            f"unknown loss: a target can allow replicas to lack only {', '.join(DROPPABLE_PROPERTIES)}"
        )
    if target.virtual_host and _ADDRESS.fullmatch(urlsplit(target.url).hostname or ""):
        raise _invalid_argument("virtual-host addressing needs a URL with a host name instead of an IP address")


def _unseal_destination(target: Target, sealer: Sealer, *, is_replaced: bool) -> Destination:
    """Return a target's destination with its secrets decrypted.

    If no cluster key can decrypt them, raises Refused unless `is_replaced` says that the caller supplies new secrets.
    """
    if target.sealed:
        try:
            return decrypt_target_destination(target, sealer)
        except Refused:
            if not is_replaced:
                raise
    return Destination(target.url, target.user, ca=target.ca)


def _fields_from_url(text: str, kind: TargetKind) -> dict[str, str]:
    """Parse a target's URL into the fields that it sets. A user name without a password is treated as a token."""
    if target_kind_from_url(text) != kind:
        raise _invalid_argument(
            f"the new URL must also be of the kind {kind}; to use a different kind, add another target"
        )
    if len(text) > URL_CHARACTERS_MAX or not text.isprintable() or "#" in text:
        raise _invalid_argument(
            f"a target's URL must have at most {URL_CHARACTERS_MAX} printable characters, with each # written as %23"
        )
    try:
        url = urlsplit(text)
    except ValueError:
        raise _invalid_argument("the target's URL has an invalid host") from None
    login, _, servers = url.netloc.rpartition("@")
    if not all(map(_is_valid_host_and_port, servers.split(",") if kind in ("kafka", "nats", "amqp") else [servers])):
        raise _invalid_argument("the target's URL needs a host, and a port from 1 to 65535 if it has one")
    user, has_password, password = map(unquote, login.partition(":"))
    fields = {"user": user, "secret": password} if has_password else {"user": "", "secret": user} if user else {}
    if kind != "s3":
        return fields | {"url": f"{url.scheme}://{servers}{url.path}{'?' if url.query else ''}{url.query}"}
    bucket = _BUCKET.fullmatch(url.path)
    if bucket is None or url.query:
        raise _invalid_argument(
            f"the URL of an S3 target must have the form {_S3_SCHEME_PREFIX}https://HOST[:PORT]/BUCKET"
        )
    return fields | {"url": f"{url.scheme.removeprefix(_S3_SCHEME_PREFIX)}://{servers}", "bucket": bucket[1]}


def _is_valid_host_and_port(text: str) -> bool:
    with suppress(ValueError):  # IDNA encoding also rejects an empty or overlong DNS label
        parts = urlsplit(f"//{text}")
        return bool((parts.hostname or "").encode("idna")) and parts.port != 0
    return False


def _invalid_argument(message: str) -> Refused:
    return Refused("InvalidArgument", message)
