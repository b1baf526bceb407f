"""Ends the sharing of a name when a person removes that name, so that its next use starts private.

**Sharing** is what Trilith has set up for a name: a public folder, a share link, and simple permissions. Rules:

* Deleting or renaming a folder ends the sharing of that folder and of everything in it.
* As in a file system, a folder is an entry of its parent. A caller who may delete only inside a folder just empties it,
  so the sharing of that folder stays. For the same reason, the sharing of an entire bucket ends only with the bucket.
* Permissions move with a rename within the bucket, if the caller may change the bucket's policy and the new name has no
  earlier content. Public folders and links always end, because their URLs contain the old name.
* Sharing ends before the objects of a folder are removed, so an interruption leaves nothing open.
* Policy documents that somebody has written never change.

S3's deletes, transactions, lifecycle rules and restores remove objects, not folders. They do not call this module.
"""

import time
from dataclasses import dataclass, field
from typing import Literal

from api.core.access.call import Call
from api.core.access.permissions import Grant
from api.core.access.principal import Context
from api.core.operations.commits import read
from api.core.operations.permissions.access_modes import find_public_folders
from api.core.operations.permissions.bucket_access import BucketAccess
from api.core.operations.permissions.links import read_links, remove_links
from api.core.operations.permissions.sharing_schema import Removal, SharingChange
from api.core.operations.permissions.stored_grants import StoredGrants, find_stored_grants, maybe_replace_grants
from cluster.errors import Refused
from cluster.limits import KEY_BYTES_MAX
from metaraft.protocol.envelope import ObjectName
from metaraft.protocol.jobs import JobScope, prefixes_overlap
from metaraft.protocol.queries.objects import ListVersions

type _Outcome = Literal["ends", "moves", "stays"]


def removal_by_rename(scope: JobScope) -> Removal:
    """Return the names that a rename job removes from its source bucket."""
    return Removal(prefixes=(scope.prefix,), to_prefix=scope.to_prefix if scope.to_bucket == scope.bucket else None)


async def plan_sharing(
    access: BucketAccess, bucket: str, removal: Removal, call: Call, context: Context
) -> list[SharingChange]:
    """Return what a removal would do to sharing. Sharing of names that the caller may not delete is left out.

    Raises Refused (NoSuchBucket, InvalidArgument).
    """
    return await _SharingEditor(access, bucket, removal, call.without_authorization(), context).plan()


async def end_sharing(
    access: BucketAccess, bucket: str, removal: Removal, call: Call, context: Context
) -> list[SharingChange]:
    """End or move the sharing of the removed names, and return what `plan_sharing` would have returned. Safe to repeat.

    After an error, a part of the sharing may have ended.
    """
    editor = _SharingEditor(access, bucket, removal, call.without_authorization(), context)
    changes = await editor.plan()
    await editor.apply()
    call.deadline, call.postponed_s = editor.call.deadline, editor.call.postponed_s
    return changes


async def plan_bucket_removal(access: BucketAccess, bucket: str, call: Call, context: Context) -> list[SharingChange]:
    """Return the permissions that end with a bucket. Its policy and its links always end with it."""
    is_manager = await access.authorizer.allows("s3:PutBucketPolicy", ObjectName(bucket, ""), call, context)
    return [
        _permission_change(stored if is_manager else None, resource, "ends")
        for stored in await find_stored_grants(access.buckets.meta, call, bucket)
        for resource in stored.permissions.resources
        if resource.partition("/")[0] == bucket
    ]


async def end_permissions_of_bucket(access: BucketAccess, bucket: str, call: Call) -> None:
    """End all simple permissions in a bucket that the caller has just deleted."""
    meta, call, is_done = access.buckets.meta, call.without_authorization(), False
    while not is_done:  # the call's deadline ends this loop
        is_done = True
        for stored in await find_stored_grants(meta, call, bucket):
            ended: dict[str, str | None] = {
                one: None for one in stored.permissions.resources if one.partition("/")[0] == bucket
            }
            is_done &= await maybe_replace_grants(meta, stored, _renamed_grants(stored, ended), call)


@dataclass
class _SharingEditor:
    """Decides what one removal does to the sharing in a bucket, and then applies those decisions."""

    access: BucketAccess
    bucket: str
    removal: Removal
    call: Call
    context: Context
    _is_manager: bool = False
    _folders: set[str] = field(default_factory=set)
    _link_ids: set[str] = field(default_factory=set)
    _grants: list[tuple[StoredGrants, dict[str, str | None]]] = field(default_factory=list)
    _deletable: dict[str, bool] = field(default_factory=dict)
    _unused: dict[str, bool] = field(default_factory=dict)
    _changes: dict[object, SharingChange] = field(default_factory=dict)

    async def plan(self) -> list[SharingChange]:
        """Read the sharing of the removed names, and decide what happens to it."""
        self._check_removal()
        # These reads come first, because they refresh the cached rules by which the caller is authorized.
        links = await read_links(self.access.buckets, self.bucket, self.call, time.time())
        rules = await self.access.rules(self.bucket, self.call)
        self._is_manager = await self._allows("s3:PutBucketPolicy", "")
        plain, written = find_public_folders(rules, self.bucket)
        for folder in (*plain, *written):
            if outcome := await self._outcome(folder):
                self._folders |= {folder} if folder in plain and outcome == "ends" else set()
                outcome = "stays" if folder in written else outcome
                reason = ", because a statement of the bucket policy grants it" * (folder in written)
                text = f"public access to {self.bucket}/{folder} {outcome}{reason}"
                self._changes["public", folder] = SharingChange("public", f"{self.bucket}/{folder}", outcome, text)
        for link in links:
            if outcome := await self._outcome(link.key, is_object=not link.is_folder):
                self._link_ids |= {link.id} if outcome == "ends" else set()
                name, which = f"{self.bucket}/{link.key}", f"the link {link.id}" if self._is_manager else "a link"
                self._changes["link", link.id] = SharingChange("link", name, outcome, f"{which} to {name} {outcome}")
        if self.removal.prefixes:
            await self._plan_grants()
        return [*self._changes.values()]

    async def apply(self) -> None:
        """Make the changes that `plan` has decided."""
        buckets, call = self.access.buckets, self.call
        if self._folders:
            await self.access.close_public_folders(self.bucket, self._folders, call.without_authorization())
        await remove_links(buckets, self.bucket, self._link_ids, call)
        while not all([await self._replace_grants(*pair) for pair in self._grants]):  # ends at the call's deadline
            await self._plan_grants()

    def _check_removal(self) -> None:
        removal, target = self.removal, self.removal.to_prefix
        if any(len(name.encode()) > KEY_BYTES_MAX or "\0" in name for name in (*removal.prefixes, target or "")):
            raise Refused("InvalidArgument", f"a prefix has at most {KEY_BYTES_MAX} bytes, and no U+0000")
        if target is not None and (len(removal.prefixes) != 1 or prefixes_overlap(removal.prefixes[0], target)):
            raise Refused("InvalidArgument", "to_prefix needs exactly one prefix, and neither may begin with the other")

    async def _plan_grants(self) -> None:
        self._grants = []
        for stored in await find_stored_grants(self.access.buckets.meta, self.call, self.bucket):
            names = (resource.partition("/") for resource in stored.permissions.resources)
            outcomes = {
                f"{bucket}/{name}": await self._outcome(name) for bucket, _, name in names if bucket == self.bucket
            }
            new_names = {one: await self._new_name(stored, one) for one in outcomes if outcomes[one] == "ends"}
            if not stored.can_store(_renamed_grants(stored, new_names)):
                new_names = dict.fromkeys(new_names)
            if new_names:
                self._grants.append((stored, new_names))
            holder = stored if self._is_manager else None
            for resource, outcome in outcomes.items():
                if outcome is not None:
                    change = _permission_change(holder, resource, outcome, new_names.get(resource))
                    self._changes[stored.holder, stored.access_key, resource] = change

    async def _replace_grants(self, stored: StoredGrants, new_names: dict[str, str | None]) -> bool:
        meta = self.access.buckets.meta
        try:
            return await maybe_replace_grants(meta, stored, _renamed_grants(stored, new_names), self.call)
        except Refused as error:
            if error.code not in ("LimitExceeded", "BadUser"):
                raise
        # The holder's other inline policies leave too little space for the longer names.
        return await maybe_replace_grants(meta, stored, _renamed_grants(stored, dict.fromkeys(new_names)), self.call)

    async def _outcome(self, name: str, *, is_object: bool = False) -> Literal["ends", "stays"] | None:
        """Return whether the sharing of a name ends or stays, or None if the removal does not concern that name."""
        removal = self.removal
        is_inside = name.startswith(removal.prefixes) or (is_object and name in removal.keys)
        is_wider = not is_object and f"{name}/" in removal.prefixes  # a partial name, which also covers siblings
        if not (name and (is_inside or is_wider) and await self._may_delete(name)):
            return None
        return "ends" if is_inside and await self._may_delete(name.removesuffix("/") or name) else "stays"

    async def _new_name(self, stored: StoredGrants, resource: str) -> str | None:
        """Return the name to which permissions move, or None if they end."""
        if (target := self.removal.to_prefix) is None or not self._is_manager:
            return None
        old = resource.partition("/")[2]
        new = target + old.removeprefix(self.removal.prefixes[0])
        # Snapshots may have other objects under the new name. A folder must also not become a partial name, or the
        # entire bucket.
        reads_past = any("past" in grant.rights and resource in grant.places for grant in stored.permissions.grants)
        if reads_past or not new or old.endswith("/") != new.endswith("/") or len(new.encode()) > KEY_BYTES_MAX:
            return None
        if new not in self._unused:
            found = await read(self.access.buckets.meta, ListVersions(self.bucket, new, limit=1), self.call)
            self._unused[new] = not found.versions and found.next_after is None
        return f"{self.bucket}/{new}" if self._unused[new] else None

    async def _may_delete(self, key: str) -> bool:
        if key not in self._deletable:
            self._deletable[key] = await self._allows("s3:DeleteObject", key)
        return self._deletable[key]

    async def _allows(self, action: str, key: str) -> bool:
        name = ObjectName(self.bucket, key)
        return await self.access.authorizer.allows(action, name, self.call.without_authorization(), self.context)


def _renamed_grants(stored: StoredGrants, new_names: dict[str, str | None]) -> list[Grant]:
    """Return a holder's grants with new names. A name that maps to None is left out."""
    grants = (
        Grant(tuple(filter(None, (new_names.get(one, one) for one in grant.places))), grant.rights)
        for grant in stored.permissions.grants
    )
    return [grant for grant in grants if grant.places]


def _permission_change(
    holder: StoredGrants | None, resource: str, outcome: _Outcome, moved: str | None = None
) -> SharingChange:
    """Describe a change of permissions. `holder` is None if the caller may not know who has them."""
    text = f"the access of {holder or 'a user'} to {resource} {f'moves to {moved}' if moved else outcome}"
    return SharingChange("permissions", resource, "moves" if moved else outcome, text)
