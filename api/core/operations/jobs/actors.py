"""The caller of a job, as the job's row has it, so that the steward can act with the permissions of that caller.

The row names the caller's credentials and has neither a secret nor a right. So each batch is decided by the rules in
force, and a job fails when its credentials are removed, replaced or expired.
"""

from typing import NamedTuple

import msgspec

from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.principal import Context, Facts, Principal
from api.core.access.sessions import Session
from api.runtime.http.timestamps import iso_second
from metaraft.protocol.jobs import Starter

_FACTS = ("aws:sourceip", "aws:securetransport", "aws:viaawsservice", "aws:useragent", "aws:referer", "s3:tlsversion")
"""The condition keys of the request that starts a job which also hold for its steps."""

_NEVER_S = 1 << 40


class Actor(msgspec.Struct, frozen=True, array_like=True):
    """`root` is the id of root's account. The caller is root if it has neither a `session` nor an `access_key`, whose
    secret has the `mark`. Part of the storage format."""

    root: str
    access_key: str
    mark: bytes
    session: Session | None
    client: str
    facts: dict[str, str | tuple[str, ...]]


class Acting(NamedTuple):
    """A call, and the context of the decisions about it."""

    call: Call
    context: Context


decode_actor = msgspec.msgpack.Decoder(Actor).decode


def starter_of(keyring: Keyring, acting: Acting, *, is_lasting: bool = False) -> Starter:
    """The caller of a request, for a new job. With `is_lasting`, which is for a setting, temporary credentials do not
    expire. They still end with their role, their access key or their user in LDAP."""
    principal, facts = acting.call.principal, acting.context.facts()
    access_key, mark = keyring.mark(principal) if principal.access_key and principal.session is None else ("", b"")
    session = None if principal.session is None else msgspec.structs.replace(principal.session, secret="")
    if session is not None and is_lasting:
        session = msgspec.structs.replace(session, expires_s=_NEVER_S)
    kept = {name: facts[name] for name in _FACTS if name in facts}
    actor = Actor(keyring.root, access_key, mark, session, acting.context.client, kept)
    return Starter(principal.display_name or principal.name, identity_of(principal), msgspec.msgpack.encode(actor))


def root_starter(root: str) -> Starter:
    """The root key as the starter of a job."""
    actor = Actor(root, "", b"", None, "", {})
    return Starter("root", identity_of(Principal(root, "root")), msgspec.msgpack.encode(actor))


def identity_of(principal: Principal) -> str:
    """What tells the starter of a job from all other callers."""
    return principal.caller.as_initiator


async def act_as(actor: Actor, keyring: Keyring, now: float, deadline: float, trace_id: str) -> Acting:
    """A new call by the starter of a job. `now` is in Unix seconds.

    Raises Refused (InvalidCredentials, ExpiredToken), Unavailable, Corrupt.
    """
    if actor.session is not None:
        principal = await keyring.in_force(Principal("", "user", session=actor.session), deadline=deadline)
    elif actor.access_key:
        principal = (await keyring.marked(actor.access_key, actor.mark, deadline, trace_id)).principal
    else:
        principal = Principal(actor.root, "root", "root")
    facts: Facts = actor.facts | {"aws:currenttime": iso_second(int(now * 1000)), "aws:epochtime": str(int(now))}
    return Acting(Call(principal, deadline, trace_id), Context(actor.client, lambda: facts))
