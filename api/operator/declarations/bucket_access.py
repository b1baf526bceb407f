"""Reads and writes the access rules in a bucket's table: public access block, ownership, ACL, access mode and policy.

A public access block rejects only new public rules, so a bucket can have both the block and older public rules. A table
that sets `block_public` itself may declare that combination.
"""

from dataclasses import replace
from typing import get_args

from msgspec.structs import astuple

from api.core.access.identities import bucket_rules, encode_setting, encode_stored_policy
from api.core.access.policies.decision import Bucket as Rules
from api.core.access.policies.document import Policy, parse
from api.core.operations.permissions.access_modes import (
    build_access_report,
    honours_public_acls,
    policy_with_access_mode,
    policy_with_website,
    publishes_website,
    split_policy_into_mode_and_rest,
)
from api.core.operations.permissions.bucket_access import check_acl_allowed, check_policy_allowed
from api.core.operations.permissions.privacy import verify_exposures
from api.operator.declarations.kinds import FieldGroup, Fields
from api.operator.declarations.schema import BucketTable, PublicAccessFlag
from api.operator.declarations.site import ROOT, TargetCluster
from cluster.errors import Refused
from metaraft.protocol.commands.buckets import SetBucketSetting
from metaraft.protocol.iam import model
from metaraft.protocol.iam.model import Grant, Permission, PublicAccessBlock

_FLAGS: tuple[PublicAccessFlag, ...] = get_args(PublicAccessFlag.__value__)
_GROUPS = {"*": model.ALL_USERS, "*users": model.AUTHENTICATED_USERS, "*logs": model.LOG_DELIVERY}
"""The names of the predefined ACL groups in a declaration. They cannot clash with user names, which have no star."""


async def _read_access_rules(site: TargetCluster, name: str) -> Rules:
    return bucket_rules(await site.buckets.get_access_settings(name, site.new_call()))


def _public_access_block(flags: list[PublicAccessFlag]) -> PublicAccessBlock:
    return PublicAccessBlock(*(flag in flags for flag in _FLAGS))


def _ignore_declared_public_block(rules: Rules, table: BucketTable) -> Rules:
    return rules if table.block_public is None else replace(rules, block=_public_access_block([]))


async def _read_public_access_block(site: TargetCluster, name: str) -> Fields:
    block = astuple((await _read_access_rules(site, name)).block)
    return {"block_public": [flag for flag, is_set in zip(_FLAGS, block, strict=True) if is_set]}


async def _write_public_access_block(site: TargetCluster, name: str, table: BucketTable) -> None:
    value = encode_setting(_public_access_block(table.block_public or []))
    await site.commit(SetBucketSetting(name, model.BUCKET_PUBLIC_ACCESS_BLOCK, value))


async def _tighten_public_access_block(site: TargetCluster, name: str, table: BucketTable) -> None:
    flags = (await _read_public_access_block(site, name))["block_public"] + (table.block_public or [])
    await _write_public_access_block(site, name, BucketTable(block_public=flags))


async def _read_acl(site: TargetCluster, name: str) -> Fields:
    rules, acl = await _read_access_rules(site, name), dict[str, list[Permission]]()
    names = {uri: group for group, uri in _GROUPS.items()} | {site.root: "*root"}
    for grant in () if rules.ownership == "BucketOwnerEnforced" else rules.acl:
        if grant.grantee != rules.owner and (who := names.get(grant.grantee) or await site.account_name(grant.grantee)):
            acl.setdefault(who, []).append(grant.permission)
    return {"ownership": rules.ownership, "acl": acl}


async def _write_acl(site: TargetCluster, name: str, table: BucketTable) -> None:
    rules = await _read_access_rules(site, name)
    ownership, grants = table.ownership or rules.ownership, [Grant(rules.owner, "FULL_CONTROL")]
    for who, permissions in (table.acl or {}).items():
        grantee = _GROUPS.get(who) or await site.account_canonical_id(ROOT if who == "*root" else who)
        grants += (Grant(grantee, permission) for permission in permissions)
    if len(grants) > model.GRANTS_MAX:
        raise Refused("InvalidArgument", f"an ACL can have at most {model.GRANTS_MAX} grants")
    check_acl_allowed(replace(_ignore_declared_public_block(rules, table), ownership=ownership), tuple(grants))
    await site.commit(SetBucketSetting(name, model.BUCKET_ACL, encode_setting(tuple(grants))))
    await site.commit(SetBucketSetting(name, model.BUCKET_OWNERSHIP, encode_setting(ownership)))


async def _read_policy(site: TargetCluster, name: str) -> Fields:
    policy = (await _read_access_rules(site, name)).policy
    if policy is None:
        return {"access": "private", "policy": None}
    mode, written = (
        split_policy_into_mode_and_rest(policy.text, name)[0],
        await site.format_policy_with_principals(policy, "bucket", name),
    )
    if written == site.format_policy(policy_with_access_mode(None, name, mode) or ""):
        return {"access": mode, "policy": None}
    return {"access": None, "policy": written}


async def _write_policy(site: TargetCluster, name: str, table: BucketTable) -> None:
    rules = await _read_access_rules(site, name)
    policy = rules.policy
    if table.policy is not None:
        policy = await site.parse_policy(table.policy, "bucket", name) if table.policy else None
    if table.access is not None:
        policy = _replace_policy_document(
            policy, policy_with_access_mode(None if policy is None else policy.text, name, table.access), name
        )
    if policy is not None and (table.policy or table.access != "private"):
        check_policy_allowed(policy, _ignore_declared_public_block(rules, table))
    await _store_policy(site, name, policy)


async def _store_policy(site: TargetCluster, name: str, policy: Policy | None) -> None:
    stored = None if policy is None else encode_stored_policy(policy.text, policy.incarnations).encode()
    await site.commit(SetBucketSetting(name, model.BUCKET_POLICY, stored))


async def close_website(site: TargetCluster, name: str) -> None:
    """Remove the statement that `trilith website` has added to a bucket's policy."""
    if (policy := (await _read_access_rules(site, name)).policy) is not None and publishes_website(policy.text, name):
        await _store_policy(
            site,
            name,
            _replace_policy_document(policy, policy_with_website(policy.text, name, is_published=False), name),
        )


async def _check_access_mode(site: TargetCluster, name: str, table: BucketTable) -> None:
    """Check that no ACL, policy or public access block contradicts the declared access mode. Raises Refused
    (InvalidArgument) if one does.

    If the bucket's table in the file itself declares the contradicting rule and the mode is not private, only add a
    warning, because an export can contain that combination.
    """
    rules = await _read_access_rules(site, name)
    found = build_access_report(rules, name).still_public
    if table.access == "private":
        exposures = [one.by for one in await verify_exposures(site.meta, rules, name, "", found, site.new_call())]
    else:
        exposures = [one.by for one in found if one.certain]
    if table.access in ("private", "authenticated-read") and exposures:
        reason = f"it remains public through {' and '.join(exposures)}"
        remedy = 'declare a `policy` or `acl` without that public access; `policy = ""` and `acl = {}` remove them'
        remedy += ', and `"acls"` in `block_public` ends public ACLs of objects' * honours_public_acls(rules)
        is_declared = table.access != "private" and bool(table.policy or table.acl)
    elif table.access not in (None, "private") and rules.block.restrict_buckets:
        reason, remedy = "its block_public includes `policies`", "declare `block_public` without `policies`"
        is_declared = table.block_public is not None
    else:
        return
    message = f"the bucket {name} is not {table.access}, because {reason}"
    if not is_declared:
        raise Refused("InvalidArgument", f"{message}; {remedy}")
    site.warnings.append(message)


def _replace_policy_document(before: Policy | None, document: str | None, name: str) -> Policy | None:
    """Parse a new bucket policy `document`. Its principals keep referring to the same users as in the previous policy
    `before`."""
    if document is None:
        return None
    return parse(document, "bucket", name).bind(() if before is None else before.incarnations)


PARTS = [
    FieldGroup(_read_public_access_block, _write_public_access_block, tighten=_tighten_public_access_block),
    FieldGroup(_read_acl, _write_acl),
    FieldGroup(_read_policy, _write_policy, only_given=True, check=_check_access_mode),
]
