"""Decides who may use a named key. Does no I/O.

Everybody who may write or read an object may use the key `default` for it, as with the key `aws/s3` of Amazon S3. Any
other key belongs to root's account, and its list of users stands in for a key policy (AWS KMS Developer Guide, 'Key
policies'):

1. A Deny in a policy of the caller refuses.
2. A user on the list may use the key, and so may everybody if the list has `*`, even an anonymous reader.
3. In root's account, and in the accounts on the list, a policy may allow the action on the key's ARN.
"""

from collections.abc import Mapping
from typing import Literal, NamedTuple

from api.core.access.policies.condition_keys import prefixed_tag_condition_keys
from api.core.access.policies.decision import Caller, Decision, decide_by_caller_policies
from api.core.access.principal import Context
from metaraft.protocol.named_keys import ANY_KEY_USER, NamedKey, WrappedKey


class NamedKeyUse(NamedTuple):
    """One use of the named key `name` by a request.

    `context` is the client's encryption context, and `object_arn` is the ARN that S3 adds to that context. `wrapped` is
    the object key that the request unwraps, if any.
    """

    action: Literal["kms:GenerateDataKey", "kms:Decrypt"]
    name: str
    context: Mapping[str, str]
    object_arn: str = ""
    wrapped: WrappedKey | None = None


def decide_key_use(caller: Caller, use: NamedKeyUse, key: NamedKey, arn: str, request: Context, root: str) -> Decision:
    """Decide whether a caller may use a named key other than `default`. `root` is the canonical id of root's
    account."""
    facts = _kms_condition_keys(caller, use, arn, request) if caller.condition_keys else {}
    by_account = decide_by_caller_policies(caller, use.action, arn, facts)
    if by_account.by == "statement" and not by_account.allowed:
        return by_account
    own_id = caller.account if caller.kind == "root" else caller.facts.get("aws:userid")
    if ANY_KEY_USER in key.users or own_id in key.users:
        return Decision(True, "owner", "a user of the key")
    if caller.superuser or caller.account in (root, *key.users):
        return by_account
    return Decision(False, "nothing", "the key's list of users")


def _kms_condition_keys(
    caller: Caller, use: NamedKeyUse, arn: str, request: Context
) -> dict[str, str | tuple[str, ...]]:
    _, _, _, region, account, _ = arn.split(":")
    # Condition keys ignore case, so drop every spelling of `aws:s3:arn` that comes from the client.
    context = {name: value for name, value in use.context.items() if name.lower() != "aws:s3:arn"}
    context |= {"aws:s3:arn": use.object_arn} if use.object_arn else {}
    return {
        **{name: value for name, value in request.facts().items() if name.startswith("aws:")},
        **prefixed_tag_condition_keys("kms:encryptioncontext", context, ":"),
        "kms:encryptioncontextkeys": tuple(context),
        "kms:viaservice": f"s3.{region}.amazonaws.com",
        "kms:calleraccount": caller.account_id,
        "aws:requestedregion": region,
        "aws:resourceaccount": account,
    }
