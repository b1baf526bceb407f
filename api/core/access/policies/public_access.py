"""What counts as public, and what the four flags of a bucket's public access block do.

* `block_acls`: refuse requests that set a public ACL: `blocks_acl`.
* `ignore_acls`: public grants allow nothing, and GetBucketAcl and GetObjectAcl omit them: `effective_acl`.
* `block_policy`: refuse a public bucket policy: `blocks_policy`.
* `restrict_buckets`: while the policy is public, only callers of the owner's account have access: `restricted`.

Source: S3 User Guide, 'Blocking public access to your Amazon S3 storage', with 'The meaning of "public"'.
"""

import ipaddress

from api.core.access.policies.acl import PUBLIC_GROUPS, public_grants
from api.core.access.policies.conditions import Condition
from api.core.access.policies.document import Policy
from api.core.access.policies.principals import ANONYMOUS_ID, EVERYBODY
from api.core.access.policies.statements import Statement
from metaraft.protocol.iam.model import Acl, PublicAccessBlock

_RESTRICTING_KEYS = frozenset(
    {
        "aws:principalaccount",
        "aws:principalarn",
        "aws:principalorgid",
        "aws:sourceaccount",
        "aws:sourcearn",
        "aws:sourceowner",
        "aws:sourcevpc",
        "aws:sourcevpce",
        "aws:userid",
        "s3:dataaccesspointaccount",
        "s3:x-amz-server-side-encryption-aws-kms-key-id",
    }
)
"""The condition keys that make a statement non-public if it requires fixed values for them. `_restricts_public_access`
handles other keys that have special rules."""

_OPERATORS = ("StringEquals", "StringEqualsIgnoreCase", "StringLike", "ArnEquals", "ArnLike")


def is_public(policy: Policy) -> bool:
    """Return whether a bucket policy is public, which means that it grants access beyond fixed principals and
    networks."""
    return any(map(is_public_statement, policy.statements))


def is_public_statement(statement: Statement) -> bool:
    """Return whether a statement makes its policy public."""
    return is_open_to_some_network(statement) and not any(map(_restricts_public_access, statement.conditions))


def is_open_to_some_network(statement: Statement) -> bool:
    """Return whether a statement is public, or would be public without its conditions on the client's address."""
    everybody = statement.except_principals or any(
        name == EVERYBODY or name.startswith("Federated:") for name in statement.principals
    )
    others = (condition for condition in statement.conditions if condition.key != "aws:sourceip")
    return statement.allows and everybody and not any(map(_restricts_public_access, others))


def _restricts_public_access(condition: Condition) -> bool:
    if not condition.requires_listed_value:
        return False
    if condition.key == "aws:sourceip":
        return condition.operator == "IpAddress" and all(map(_is_narrow_network, condition.values))
    if condition.operator not in _OPERATORS:
        return False
    if condition.key == "s3:dataaccesspointarn":
        return all(
            len(parts := value.split(":", 5)) == 6 and all(map(_is_fixed_value, parts[:5]))
            for value in condition.values
        )
    return condition.key in _RESTRICTING_KEYS and all(map(_is_fixed_value, condition.values))


def _is_fixed_value(value: str) -> bool:
    return value.lower() != ANONYMOUS_ID and not any(character in value for character in "*?$")


def _is_narrow_network(value: str) -> bool:
    network = ipaddress.ip_network(value, strict=False)
    return network.prefixlen >= (8 if network.version == 4 else 32)


def blocks_acl(block: PublicAccessBlock, acl: Acl) -> bool:
    """Return whether the public access block refuses a request that sets this ACL (with AccessDenied)."""
    return block.block_acls and bool(public_grants(acl))


def effective_acl(block: PublicAccessBlock, acl: Acl) -> Acl:
    """Return the grants of an ACL that take effect, which excludes public grants if the block ignores them."""
    return tuple(grant for grant in acl if grant.grantee not in PUBLIC_GROUPS) if block.ignore_acls else acl


def blocks_policy(block: PublicAccessBlock, policy: Policy) -> bool:
    """Return whether the public access block refuses a request that sets this bucket policy (with AccessDenied)."""
    return block.block_policy and is_public(policy)
