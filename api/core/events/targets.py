"""The names and the credentials of targets. Pure, but for the nonces of seals."""

import re

import msgspec

from api.core.events.senders import Destination
from cluster.errors import Corrupt, Refused
from cluster.sealing import Sealer
from metaraft.protocol.targets import ALL_ACCOUNTS, Target

_ARN = re.compile(r"arn:([^:]+):(?:sqs|sns|lambda|s3):[^:]*:([^:]*):(?:function:)?([^:]+)")


def arn_of(target: Target) -> str:
    """The name by which a bucket's configuration refers to a target.

    Terraform accepts only a partition of AWS, and `mc event` only the services sqs, sns and lambda.
    """
    return f"arn:aws:s3:::{target.name}" if target.kind == "s3" else queue_arn(target.name)


def queue_arn(name: str) -> str:
    """The ARN of a target for notifications."""
    return f"arn:aws:sqs:::{name}"


def minio_arn(target: Target, region: str) -> str:
    """The ARN that MinIO has for a target of its variables."""
    own = "_" if target.name == target.kind else target.name.removesuffix(f"-{target.kind}")
    return f"arn:minio:sqs:{region}:{own}:{target.kind}"


def name_in(arn: str) -> str | None:
    """The name of the target that an ARN means, whatever its region and account; None if it is no such ARN.

    MinIO's ARNs end in `ID:KIND`, and its first target of each kind has the id `_`.
    """
    match = _ARN.fullmatch(arn)
    if match is None:
        return None
    partition, account, name = match.groups()
    return account if partition == "minio" and account not in ("", "_") else name


def is_open_to(target: Target, account: str) -> bool:
    """Whether the buckets of an account may use a target without an operator's help."""
    return account in target.accounts or ALL_ACCOUNTS in target.accounts


def seal_credentials(
    sealer: Sealer, name: str, secret: str, certificate: str = "", signing_secret: str = "", session_token: str = ""
) -> bytes:
    """The field `sealed` of the target `name`. Programs below level 4 cannot read one with a session token."""
    secrets = [secret, certificate, signing_secret, *filter(None, [session_token])]
    return sealer.seal(msgspec.json.encode(secrets).decode(), _subject(name))


def destination_of(target: Target, sealer: Sealer) -> Destination:
    """A target with its credentials in clear. Raises Refused (NoClusterKey)."""
    try:
        opened = sealer.unseal(target.sealed, _subject(target.name))
    except Corrupt:
        message = f"this host's cluster key does not decrypt the credentials of the target {target.name!r}"
        raise Refused("NoClusterKey", message) from None
    secret, *others = msgspec.json.decode(opened, type=list[str])
    return Destination(target.url, target.user, secret, target.ca, *others)


def resealed(target: Target, sealer: Sealer) -> Target:
    """A target with its credentials under the current cluster key. Raises Refused (NoClusterKey)."""
    opened = destination_of(target, sealer)
    sealed = seal_credentials(
        sealer, target.name, opened.secret, opened.certificate, opened.signing_secret, opened.session_token
    )
    return msgspec.structs.replace(target, sealed=sealed)


def _subject(name: str) -> str:
    """What a seal is bound to. No access key has a slash, so neither kind of secret opens as the other."""
    return f"target/{name}"
