"""Makes the salvaged rows of access control consistent. Any lost policy may have contained a Deny, so every identity
that may have had a lost policy gets a policy that denies everything."""

from collections import Counter
from collections.abc import Iterator

from blake3 import blake3
from msgspec.structs import replace

from metaraft.check.iam import INDEX_KINDS, all_entities, index_rows
from metaraft.protocol.iam.model import AWS_ACCOUNT, Entity, Group, ManagedPolicy, PolicyVersion, Role, User
from metaraft.protocol.named_keys import DEFAULT_KEY
from metaraft.recovery.salvage.draft import Draft
from metaraft.recovery.salvage.findings import CLOSING_POLICY, Closed, Lost, Report
from metaraft.recovery.salvage.gaps import below
from metaraft.rows import access
from metaraft.rows.access import Identity, document_key, entity_key, inline_key
from metaraft.rows.named_keys import listed_keys, named_key_key
from metaraft.rows.schema import Kind, prefix, user_key
from metaraft.rows.sign_outs import sign_out_all

_DENY_ALL = b'{"Version":"2012-10-17","Statement":[{"Effect":"Deny","Action":"*","Resource":"*"}]}'


def repair_access(rows: Draft, now_s: int, report: Report) -> None:
    _repair_policies(rows, report)
    for identity in _identities(rows):
        _repair_identity(rows, identity, report)
    _drop_ownerless(rows, report)
    _index(rows)
    if rows.gaps.within(below(prefix(Kind.SIGN_OUT))):
        sign_out_all(rows, now_s)
        report(Closed("sessions", "of the web console", "the records of signed-out sessions may be lost"))
    for one in listed_keys(rows):
        if one.key is not None and one.name != DEFAULT_KEY and named_key_key(one.name) in rows.gaps:
            rows.store(named_key_key(one.name), replace(one.key, enabled=False, users=()))
            report(Closed("key", one.name, "the key may have been disabled or removed, and its list of users is lost"))


def _identities(rows: Draft) -> Iterator[Identity]:
    return (one for one in all_entities(rows) if isinstance(one, User | Group | Role))


def _new_policy(rows: Draft, policy_id: str, account: str, name: str) -> None:
    rows.store(
        entity_key("policy", policy_id), ManagedPolicy(policy_id, account, name, versions=(PolicyVersion(1, 0),))
    )
    rows.delete(document_key(policy_id, 1))


def _repair_policies(rows: Draft, report: Report) -> None:
    """Recreate lost managed policies, and replace each lost default document with one that denies everything.

    A lost policy keeps its name if the name is known, because `ldap.policies` would otherwise fall back on a built-in
    policy.
    """
    for key, value in rows.each(Kind.ENTITY_NAME):
        (account, _, name), policy_id = key[1:].decode().partition("\0"), access.decode_name(value)
        if name[0] == "p" and rows.get(entity_key("policy", policy_id)) is None:
            _new_policy(rows, policy_id, account, name[1:])
    for key, value in rows.each(Kind.POLICY):
        policy = access.decode_policy(value)
        if rows.get(default := document_key(policy.policy_id, policy.default)) is None:
            if policy.account == AWS_ACCOUNT:  # a built-in policy, which the API recreates when needed
                rows.delete(key)
                continue
            rows.put(default, _DENY_ALL)
            report(
                Closed(
                    "policy",
                    policy.name,
                    "its policy document is lost, and has been replaced by one that denies everything",
                    policy.account,
                )
            )
        versions = tuple(one for one in policy.versions if rows.get(document_key(policy.policy_id, one.number)))
        if versions != policy.versions:
            report(Lost(f"previous versions of the policy {policy.name}"))
        rows.store(key, replace(policy, versions=versions))
        rows.store(access.name_key(access.entity_of(policy)), policy.policy_id)


def _repair_identity(rows: Draft, old: Identity, report: Report) -> None:
    new = replace(old, attached=tuple(one for one in old.attached if rows.get(entity_key("policy", one))))
    lost = ["an attached policy"] * (new != old)
    if not isinstance(new, Group) and new.boundary and not rows.get(entity_key("policy", new.boundary)):
        new, lost = replace(new, boundary=""), [*lost, "its permissions boundary"]
    if isinstance(new, User):
        groups = tuple(one for one in new.groups if rows.get(entity_key("group", one)))
        new, lost = replace(new, groups=groups), lost + ["a group membership"] * (groups != new.groups)
    if old.account and rows.gaps.within(below(inline_key(old))):  # an account's root user has no policies
        lost.append("an inline policy")
    if lost:
        new = replace(new, attached=tuple(dict.fromkeys((*new.attached, _closing_policy(rows, old.account)))))
        kind = access.kind_of(old)
        assert kind != "profile", "an instance profile is not an identity"
        rows.store(user_key(old.name) if kind == "user" else entity_key(kind, access.id_of(old)), new)
        report(Closed(kind, old.name, f"it may have lost {' and '.join(lost)}", old.account))


def _closing_policy(rows: Draft, account: str) -> str:
    earlier = rows.get(access.name_key(Entity("policy", account, CLOSING_POLICY)))
    policy_id = access.decode_name(earlier) if earlier else f"ANPA{blake3(account.encode()).hexdigest()[:17].upper()}"
    _new_policy(rows, policy_id, account, CLOSING_POLICY)
    rows.put(document_key(policy_id, 1), _DENY_ALL)
    return policy_id


def _drop_ownerless(rows: Draft, report: Report) -> None:
    """Delete the access keys, policy documents and role references whose owner is lost, so that a later user or role
    with the same name inherits nothing."""
    for key, value in rows.each(Kind.ACCESS_KEY):
        if rows.get(user_key((one := access.decode_access_key(value)).user)) is None:
            rows.delete(key)
            report(Lost(f"the user {one.user} with the access key {one.access_key}"))
    owners = {*map(inline_key, _identities(rows))}
    for key, _ in rows.each(Kind.INLINE_POLICY):
        if key[: key.index(b"\0") + 1] not in owners:
            rows.delete(key)
    policies = (access.decode_policy(value) for _, value in rows.each(Kind.POLICY))
    documents = {document_key(policy.policy_id, one.number) for policy in policies for one in policy.versions}
    for key, _ in rows.each(Kind.POLICY_DOCUMENT):
        if key not in documents:
            rows.delete(key)
    roles = {(one.account, one.name) for one in _identities(rows) if isinstance(one, Role)}
    for key, value in rows.each(Kind.PROFILE):
        if ((profile := access.decode_profile(value)).account, profile.role) not in roles:
            rows.store(key, replace(profile, role=""))


def _index(rows: Draft) -> None:
    attached = Counter(policy_id for one in _identities(rows) for policy_id in one.attached)
    bounded = Counter(one.boundary for one in _identities(rows) if not isinstance(one, Group))
    for key, value in rows.each(Kind.POLICY):
        policy = access.decode_policy(value)
        rows.store(key, replace(policy, attachments=attached[policy.policy_id], boundaries=bounded[policy.policy_id]))
    for key, _ in rows.each(*INDEX_KINDS):
        rows.store(key, "") if key[0] == Kind.USER_ID else rows.delete(key)
    for key, value in index_rows(rows).items():
        rows.put(key, value)
