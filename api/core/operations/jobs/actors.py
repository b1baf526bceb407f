"""Records the caller of a job in the job's row, so that the steward can act with that caller's permissions.

The row identifies the caller's credentials, but contains neither a secret nor any permission. So each batch is
authorized by the current rules, and a job fails when its credentials are removed, replaced or expire.
"""

from typing import NamedTuple

import msgspec

from api.core.access.call import Call
from api.core.access.keyring import Keyring
from api.core.access.principal import ConditionValues, Context, Principal
from api.core.access.sessions import Session
from api.runtime.http.timestamps import iso_time_in_seconds
from metaraft.protocol.jobs import JobStarter

_INHERITED_CONDITION_KEYS = (
    "aws:sourceip",
    "aws:securetransport",
    "aws:viaawsservice",
    "aws:useragent",
    "aws:referer",
    "s3:tlsversion",
)
"""The policy condition keys that a job's steps inherit from the request that started the job."""

_NEVER_S = 1 << 40


class StoredCaller(msgspec.Struct, frozen=True, array_like=True):
    """The stored identity of the caller who started a job. It is part of the storage format.

    `root` is the id of root's account. `mark` is a fingerprint of the secret of `access_key`, to detect that the secret
    was replaced. If there is neither a `session` nor an `access_key`, the caller is root.
    """

    root: str
    access_key: str
    mark: bytes
    session: Session | None
    client: str
    facts: dict[str, str | tuple[str, ...]]


class CallWithContext(NamedTuple):
    """The `Call` of a client request, together with the policy context (condition keys) that is used to authorize the
    request."""

    call: Call
    context: Context


decode_actor = msgspec.msgpack.Decoder(StoredCaller).decode


def build_job_caller_record(keyring: Keyring, acting: CallWithContext, *, is_lasting: bool = False) -> JobStarter:
    """Return the record of the request's caller that a new job stores.

    Set `is_lasting` for a long-lived setting, such as an inventory: temporary credentials then do not expire. They
    still become invalid when their role, access key or LDAP user is removed.
    """
    principal, facts = acting.call.principal, acting.context.facts()
    access_key, mark = (
        keyring.secret_fingerprint(principal) if principal.access_key and principal.session is None else ("", b"")
    )
    session = None if principal.session is None else msgspec.structs.replace(principal.session, secret="")
    if session is not None and is_lasting:
        session = msgspec.structs.replace(session, expires_s=_NEVER_S)
    kept = {name: facts[name] for name in _INHERITED_CONDITION_KEYS if name in facts}
    actor = StoredCaller(keyring.root, access_key, mark, session, acting.context.client, kept)
    return JobStarter(
        principal.display_name or principal.name, job_caller_identity(principal), msgspec.msgpack.encode(actor)
    )


def root_job_caller_record(root: str) -> JobStarter:
    """Return the caller record for a job that the root key starts."""
    actor = StoredCaller(root, "", b"", None, "", {})
    return JobStarter("root", job_caller_identity(Principal(root, "root")), msgspec.msgpack.encode(actor))


def job_caller_identity(principal: Principal) -> str:
    """Return a string that distinguishes this principal from all other callers, to recognize who started a job."""
    return principal.caller.initiator_id


async def call_as_job_starter(
    actor: StoredCaller, keyring: Keyring, now: float, deadline: float, trace_id: str
) -> CallWithContext:
    """Return a new call that acts with the identity of the caller who started a job. `now` is in Unix seconds.

    Raises Refused (InvalidCredentials, ExpiredToken) if the credentials are not valid any more; also Unavailable and
    Corrupt.
    """
    if actor.session is not None:
        principal = await keyring.refresh_principal(Principal("", "user", session=actor.session), deadline=deadline)
    elif actor.access_key:
        principal = (
            await keyring.find_key_by_secret_fingerprint(actor.access_key, actor.mark, deadline, trace_id)
        ).principal
    else:
        principal = Principal(actor.root, "root", "root")
    facts: ConditionValues = actor.facts | {
        "aws:currenttime": iso_time_in_seconds(int(now * 1000)),
        "aws:epochtime": str(int(now)),
    }
    return CallWithContext(Call(principal, deadline, trace_id), Context(actor.client, lambda: facts))
