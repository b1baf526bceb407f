"""Decides who may use a named key. Pure.

Everybody who may write or read an object may use the key `default` for it, as with the key `aws/s3` of Amazon S3. Any
other key is open to the accounts that it lists, or to all if it lists none. Within such an account a user or role needs
a policy that allows the action on the key's ARN (S3 User Guide, 'Using server-side encryption with AWS KMS keys').
"""

from collections.abc import Mapping
from typing import Literal

from api.access.policies.condition_keys import tag_keys
from api.access.policies.decision import Caller, Decision, decide_for_caller
from api.access.principal import Context
from metaraft.protocol.named_keys import NamedKey

type KeyAction = Literal["kms:GenerateDataKey", "kms:Decrypt"]


def decide_key(
    caller: Caller, action: KeyAction, key: NamedKey, arn: str, request: Context, context: Mapping[str, str]
) -> Decision:
    """Whether a caller may use a key other than `default` with an encryption context."""
    if caller.kind == "anonymous" or (key.accounts and not caller.superuser and caller.account not in key.accounts):
        return Decision(False, "nothing", "the accounts of the key")
    facts: dict[str, str | tuple[str, ...]] = {}
    if caller.condition_keys:
        facts |= {name: value for name, value in request.facts().items() if name.startswith("aws:")}
        facts |= tag_keys("kms:encryptioncontext", context, ":")
        facts["kms:encryptioncontextkeys"] = tuple(context)
        facts["kms:viaservice"] = f"s3.{arn.split(':')[3]}.amazonaws.com"
        facts["kms:calleraccount"] = facts["aws:resourceaccount"] = caller.account_id
        facts["aws:requestedregion"] = arn.split(":")[3]
    return decide_for_caller(caller, action, arn, facts)
