"""Decides who may use a named key. Pure.

Everybody who may write or read an object may use the key `default` for it, as with the key `aws/s3` of Amazon S3. Any
other key belongs to root's account, and its list of users stands in for a key policy (AWS KMS Developer Guide, 'Key
policies'):

1. A Deny in a policy of the caller refuses.
2. A user on the list may use the key, and so may everybody if the list has `*`.
3. In root's account, and in the accounts on the list, a policy may allow the action on the key's ARN.
"""

from collections.abc import Mapping
from typing import Literal, NamedTuple

from api.core.access.policies.condition_keys import tag_keys
from api.core.access.policies.decision import Caller, Decision, decide_for_caller
from api.core.access.principal import Context
from metaraft.protocol.named_keys import EVERYBODY, NamedKey, WrappedKey


class Use(NamedTuple):
    """What a request does with the key `name`. `context` is the client's encryption context, `object_arn` the ARN that
    S3 adds to it, and `wrapped` what the request unwraps."""

    action: Literal["kms:GenerateDataKey", "kms:Decrypt"]
    name: str
    context: Mapping[str, str]
    object_arn: str = ""
    wrapped: WrappedKey | None = None


def decide_key(caller: Caller, use: Use, key: NamedKey, arn: str, request: Context, root: str) -> Decision:
    """Whether a caller may use a key other than `default`. `root` is the canonical id of root's account."""
    facts = _facts(caller, use, arn, request) if caller.condition_keys else {}
    by_account = decide_for_caller(caller, use.action, arn, facts)
    if by_account.by == "statement" and not by_account.allowed:
        return by_account
    own_id = caller.account if caller.kind == "root" else caller.facts.get("aws:userid")
    if EVERYBODY in key.users or own_id in key.users:
        return Decision(True, "owner", "a user of the key")
    if caller.superuser or caller.account in (root, *key.users):
        return by_account
    return Decision(False, "nothing", "the users of the key")


def _facts(caller: Caller, use: Use, arn: str, request: Context) -> dict[str, str | tuple[str, ...]]:
    _, _, _, region, account, _ = arn.split(":")
    # Condition keys ignore case, so no spelling of that name may come from the client.
    context = {name: value for name, value in use.context.items() if name.lower() != "aws:s3:arn"}
    context |= {"aws:s3:arn": use.object_arn} if use.object_arn else {}
    return {
        **{name: value for name, value in request.facts().items() if name.startswith("aws:")},
        **tag_keys("kms:encryptioncontext", context, ":"),
        "kms:encryptioncontextkeys": tuple(context),
        "kms:viaservice": f"s3.{region}.amazonaws.com",
        "kms:calleraccount": caller.account_id,
        "aws:requestedregion": region,
        "aws:resourceaccount": account,
    }
