"""Makes the salvaged rows of access control consistent. Any lost policy may have contained a Deny, so every identity
that may have had a lost policy gets a policy that denies everything."""

from collections import Counter
from collections.abc import Iterator

from blake3 import blake3
from msgspec.structs import replace

from metaraft.check.iam import INDEX_KINDS, all_entities, compute_index_rows
from metaraft.protocol.iam.model import AWS_ACCOUNT, Entity, Group, ManagedPolicy, PolicyVersion, Role, User
from metaraft.protocol.named_keys import DEFAULT_KEY
from metaraft.recovery.salvage.draft import SalvageDatabase
from metaraft.recovery.salvage.findings import DENY_ALL_POLICY_NAME, BlockedFinding, FindingReporter, LossFinding
from metaraft.recovery.salvage.gaps import prefix_range
from metaraft.rows import access
from metaraft.rows.access import Identity, entity_key, inline_policies_prefix, policy_document_key
from metaraft.rows.named_keys import iter_named_keys_with_uses, named_key_row_key
from metaraft.rows.schema import Kind, kind_prefix, user_key
from metaraft.rows.sign_outs import sign_out_all_sessions

_DENY_ALL = b'{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}'


def repair_access_rows(rows: SalvageDatabase, now_s: int, report: FindingReporter) -> None:
    _repair_policies(rows, report)
    for identity in _all_identities(rows):
        _repair_identity(rows, identity, report)
    _drop_orphaned_access_rows(rows, report)
    _rebuild_access_indexes(rows)
    if rows.gaps.intersection(prefix_range(kind_prefix(Kind.SIGN_OUT))):
        sign_out_all_sessions(rows, now_s)
        report(BlockedFinding("sessions", "of the web console", "the records of signed-out sessions may be lost"))
    for one in iter_named_keys_with_uses(rows):
        if one.key is not None and one.name != DEFAULT_KEY and named_key_row_key(one.name) in rows.gaps:
            rows.store(named_key_row_key(one.name), replace(one.key, enabled=False, users=()))
            report(
                BlockedFinding(
                    "key", one.name, "the key may have been disabled or removed, and its list of users is lost"
                )
            )


def _all_identities(rows: SalvageDatabase) -> Iterator[Identity]:
    return (one for one in all_entities(rows) if isinstance(one, User | Group | Role))


def _store_empty_policy(rows: SalvageDatabase, policy_id: str, account: str, name: str) -> None:
    rows.store(
        entity_key("policy", policy_id), ManagedPolicy(policy_id, account, name, versions=(PolicyVersion(1, 0),))
    )
    rows.delete(policy_document_key(policy_id, 1))


def _repair_policies(rows: SalvageDatabase, report: FindingReporter) -> None:
    """Recreate lost managed policies, and replace each lost default document with one that denies everything.

    A lost policy keeps its name if the name is known, because `ldap.policies` would otherwise fall back on a built-in
    policy.
    """
    for key, value in rows.scan_prefixes(Kind.ENTITY_NAME):
        (account, _, name), policy_id = key[1:].decode().partition("\0"), access.decode_name(value)
        if name[0] == "p" and rows.get(entity_key("policy", policy_id)) is None:
            _store_empty_policy(rows, policy_id, account, name[1:])
    for key, value in rows.scan_prefixes(Kind.POLICY):
        policy = access.decode_policy(value)
        if rows.get(default := policy_document_key(policy.policy_id, policy.default)) is None:
            if policy.account == AWS_ACCOUNT:  # a built-in policy, which the API recreates when needed
                rows.delete(key)
                continue
            rows.put(default, _DENY_ALL)
            report(
                BlockedFinding(
                    "policy",
                    policy.name,
                    "its policy document is lost, and has been replaced by one that denies everything",
                    policy.account,
                )
            )
        versions = tuple(one for one in policy.versions if rows.get(policy_document_key(policy.policy_id, one.number)))
        if versions != policy.versions:
            report(LossFinding(f"previous versions of the policy {policy.name}"))
        rows.store(key, replace(policy, versions=versions))
        rows.store(access.entity_name_key(access.entity_reference(policy)), policy.policy_id)


def _repair_identity(rows: SalvageDatabase, old: Identity, report: FindingReporter) -> None:
    new = replace(old, attached=tuple(one for one in old.attached if rows.get(entity_key("policy", one))))
    lost = ["an attached policy"] * (new != old)
    if not isinstance(new, Group) and new.boundary and not rows.get(entity_key("policy", new.boundary)):
        new, lost = replace(new, boundary=""), [*lost, "its permissions boundary"]
    if isinstance(new, User):
        groups = tuple(one for one in new.groups if rows.get(entity_key("group", one)))
        new, lost = replace(new, groups=groups), lost + ["a group membership"] * (groups != new.groups)
    # An account's root user has no policies.
    if old.account and rows.gaps.intersection(prefix_range(inline_policies_prefix(old))):
        lost.append("an inline policy")
    if lost:
        new = replace(new, attached=tuple(dict.fromkeys((*new.attached, _ensure_deny_all_policy(rows, old.account)))))
        kind = access.entity_kind_of(old)
        assert kind != "profile", "an instance profile is not an identity"
        rows.store(user_key(old.name) if kind == "user" else entity_key(kind, access.entity_id_of(old)), new)
        report(BlockedFinding(kind, old.name, f"it may have lost {' and '.join(lost)}", old.account))


def _ensure_deny_all_policy(rows: SalvageDatabase, account: str) -> str:
    earlier = rows.get(access.entity_name_key(Entity("policy", account, DENY_ALL_POLICY_NAME)))
    policy_id = access.decode_name(earlier) if earlier else f"ANPA{blake3(account.encode()).hexdigest()[:17].upper()}"
    _store_empty_policy(rows, policy_id, account, DENY_ALL_POLICY_NAME)
    rows.put(policy_document_key(policy_id, 1), _DENY_ALL)
    return policy_id


def _drop_orphaned_access_rows(rows: SalvageDatabase, report: FindingReporter) -> None:
    """Delete the access keys, policy documents and role references whose owner is lost, so that a later user or role
    with the same name inherits nothing."""
    for key, value in rows.scan_prefixes(Kind.ACCESS_KEY):
        if rows.get(user_key((one := access.decode_access_key(value)).user)) is None:
            rows.delete(key)
            report(LossFinding(f"the user {one.user} with the access key {one.access_key}"))
    owners = {*map(inline_policies_prefix, _all_identities(rows))}
    for key, _ in rows.scan_prefixes(Kind.INLINE_POLICY):
        if key[: key.index(b"\0") + 1] not in owners:
            rows.delete(key)
    policies = (access.decode_policy(value) for _, value in rows.scan_prefixes(Kind.POLICY))
    documents = {policy_document_key(policy.policy_id, one.number) for policy in policies for one in policy.versions}
    for key, _ in rows.scan_prefixes(Kind.POLICY_DOCUMENT):
        if key not in documents:
            rows.delete(key)
    roles = {(one.account, one.name) for one in _all_identities(rows) if isinstance(one, Role)}
    for key, value in rows.scan_prefixes(Kind.PROFILE):
        if ((profile := access.decode_profile(value)).account, profile.role) not in roles:
            rows.store(key, replace(profile, role=""))


def _rebuild_access_indexes(rows: SalvageDatabase) -> None:
    attached = Counter(policy_id for one in _all_identities(rows) for policy_id in one.attached)
    bounded = Counter(one.boundary for one in _all_identities(rows) if not isinstance(one, Group))
    for key, value in rows.scan_prefixes(Kind.POLICY):
        policy = access.decode_policy(value)
        rows.store(key, replace(policy, attachments=attached[policy.policy_id], boundaries=bounded[policy.policy_id]))
    for key, _ in rows.scan_prefixes(*INDEX_KINDS):
        rows.store(key, "") if key[0] == Kind.USER_ID else rows.delete(key)
    for key, value in compute_index_rows(rows).items():
        rows.put(key, value)
