"""Finds and replaces the simple permissions (`api.core.access.permissions`) of users, groups, roles and access keys.

Only policies that Trilith has generated count. A policy document that somebody has written is never changed.
"""

from dataclasses import dataclass

from api.core.access.call import Call
from api.core.access.permissions import (
    DISABLING_POLICY,
    POLICY_NAME,
    Grant,
    Permissions,
    build_permissions_policy,
    merge_grants,
    parse_permissions_policy,
)
from api.core.operations.commits import maybe_commit
from cluster.errors import suppress_refused
from metaraft.protocol.client import Metadata
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.iam.changes import access_key_subject, entity_subject
from metaraft.protocol.iam.commands import ChangeAccessKey, SetInlinePolicy
from metaraft.protocol.iam.model import INLINE_CHARACTERS_MAX, POLICY_CHARACTERS_MAX, Entity
from metaraft.protocol.iam.queries import FindHeldPolicies


@dataclass(frozen=True, slots=True)
class StoredGrants:
    """The permissions of `holder`, or of that user's `access_key`, as they were at an access `revision`."""

    holder: Entity
    access_key: str
    permissions: Permissions
    revision: int

    def __str__(self) -> str:
        return f"the key {self.access_key}" if self.access_key else f"the {self.holder.kind} {self.holder.name}"

    def can_store(self, grants: list[Grant]) -> bool:
        """Return whether the policy for other grants is within the holder's size limit."""
        characters_max = POLICY_CHARACTERS_MAX if self.access_key else INLINE_CHARACTERS_MAX[self.holder.kind]
        return not grants or len(build_permissions_policy(merge_grants(*grants))) <= characters_max


async def find_stored_grants(meta: Metadata, call: Call, bucket: str = "") -> list[StoredGrants]:
    """Return all holders of permissions in a bucket, or in any bucket.

    The result is empty while the leader runs a release that lacks the query.
    """
    text = f'"arn:aws:s3:::{bucket}/' if bucket else '"Sid":"'
    found: list[StoredGrants] = []
    cursor: bytes | None = b""
    with suppress_refused("BadQuery"):
        while cursor is not None:
            page = await call.read(meta, FindHeldPolicies(POLICY_NAME, text, cursor))
            found += (
                StoredGrants(held.holder, held.access_key, permissions, page.access_revision)
                for held in page.policies
                if (permissions := parse_permissions_policy(held.document)) is not None
            )
            cursor = page.cursor
    return found


async def maybe_replace_grants(meta: Metadata, stored: StoredGrants, grants: list[Grant], call: Call) -> bool:
    """Replace the permissions of a holder, without authorizing the caller. Return False, and change nothing, if the
    holder has changed since its permissions were read.

    Raises Refused (LimitExceeded, BadUser) if the new policy is too large.
    """
    document = build_permissions_policy(merge_grants(*grants)) if grants else None
    command: Command[Done]
    if stored.access_key:  # a key without a policy would have all permissions of its user
        command = ChangeAccessKey(stored.access_key, policy=document or DISABLING_POLICY)
        subjects = {access_key_subject(stored.access_key), entity_subject(stored.holder)}
    else:
        command, subjects = SetInlinePolicy(stored.holder, POLICY_NAME, document), {entity_subject(stored.holder)}
    guarded = call.without_authorization()
    guarded.authorization.revision, guarded.authorization.subjects = stored.revision, subjects
    done = await maybe_commit(meta, command, guarded, None)
    call.deadline, call.postponed_s = guarded.deadline, guarded.postponed_s
    return done is not None
