"""The ARNs and the encrypted credentials of targets. Does no I/O; only the encryption nonces are random."""

import re

import msgspec

from api.core.events.senders import Destination
from cluster.errors import Corrupt, Refused
from cluster.sealing import Sealer
from metaraft.protocol.targets import ALL_ACCOUNTS, Target

_ARN = re.compile(r"arn:([^:]+):(?:sqs|sns|lambda|s3):[^:]*:([^:]*):(?:function:)?([^:]+)")


def target_arn_of(target: Target) -> str:
    """Return the ARN by which a bucket's configuration refers to a target.

    The format suits both tools: Terraform accepts only AWS partitions, and `mc event` only the services sqs, sns and
    lambda.
    """
    return f"arn:aws:s3:::{target.name}" if target.kind == "s3" else queue_arn(target.name)


def queue_arn(name: str) -> str:
    """Return the ARN of the notification target with this name."""
    return f"arn:aws:sqs:::{name}"


def minio_arn(target: Target, region: str) -> str:
    """Return the ARN that MinIO would use for a target that is defined by MinIO's environment variables."""
    own = "_" if target.name == target.kind else target.name.removesuffix(f"-{target.kind}")
    return f"arn:minio:sqs:{region}:{own}:{target.kind}"


def target_name_from_arn(arn: str) -> str | None:
    """Return the target name in an ARN, ignoring its region and account, or None if it is not a target ARN.

    MinIO's ARNs end in `ID:KIND`, and its first target of each kind has the id `_`.
    """
    match = _ARN.fullmatch(arn)
    if match is None:
        return None
    partition, account, name = match.groups()
    return account if partition == "minio" and account not in ("", "_") else name


def target_allows_account(target: Target, account: str) -> bool:
    """Return whether a target's allow list lets the buckets of an account use it."""
    return account in target.accounts or ALL_ACCOUNTS in target.accounts


def encrypt_target_credentials(
    sealer: Sealer, name: str, secret: str, certificate: str = "", signing_secret: str = "", session_token: str = ""
) -> bytes:
    """Encrypt a target's credentials, and return the value for its field `sealed`."""
    secrets = [secret, certificate, signing_secret, *filter(None, [session_token])]
    return sealer.seal(msgspec.json.encode(secrets).decode(), _credentials_associated_data(name))


def decrypt_target_destination(target: Target, sealer: Sealer) -> Destination:
    """Return a target's destination with decrypted credentials. Raises Refused (NoClusterKey) if they cannot be
    decrypted."""
    try:
        opened = sealer.unseal(target.sealed, _credentials_associated_data(target.name))
    except Corrupt:
        message = f"this host's cluster key does not decrypt the credentials of the target {target.name!r}"
        advice = "copy cluster.key from another host, or provide the target's secrets again with `trilith target set`"
        raise Refused("NoClusterKey", f"{message}; {advice}") from None
    secret, *others = msgspec.json.decode(opened, type=list[str])
    return Destination(target.url, target.user, secret, target.ca, *others)


def reencrypt_target_credentials(target: Target, sealer: Sealer) -> Target:
    """Return a target with its credentials re-encrypted with the current cluster key. Raises Refused (NoClusterKey)."""
    opened = decrypt_target_destination(target, sealer)
    sealed = encrypt_target_credentials(
        sealer, target.name, opened.secret, opened.certificate, opened.signing_secret, opened.session_token
    )
    return msgspec.structs.replace(target, sealed=sealed)


def _credentials_associated_data(name: str) -> str:
    """Return the associated data that binds encrypted credentials to a target.

    Access keys never contain a slash, so a target's secret cannot be decrypted as a user's secret, or the reverse.
    """
    return f"target/{name}"
