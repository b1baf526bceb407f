"""Updates the users, groups, policies and access keys of a MinIO server to match a plan.

Whatever differs is first removed from MinIO, and later created again. A new user or key has a random secret until all
policies and groups of that user are attached. So an interrupted or refused step never leaves anybody with a partial set
of policies, which could lack a Deny.
"""

import contextlib
import io
import json
import secrets
from collections.abc import Iterable, Iterator

from api.client.s3 import reason_of
from api.migration.exporting.identities import Plan
from api.migration.exporting.policies import meaning_of
from api.migration.exporting.stores import TargetClient
from api.migration.importing.attempts import FATAL
from api.migration.minio.users.export import Export, ExportedKey, read_export
from api.protocols.iam.entities.aws_policies import OF_MINIO
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused
from cluster.text import plural

_OWN_KEYS = ("site-replicator-0",)
"""The service accounts that MinIO creates for itself."""


class Users:
    """Applies a plan of users, groups, policies and keys to MinIO.

    `lost` has a report line for each item that is omitted or remains at the target. `added` and `removed` count the
    changed items. With `deletes`, the items that this cluster does not have are removed.
    """

    def __init__(self, target: TargetClient, plan: Plan, *, deletes: bool) -> None:
        """Read MinIO's current users, groups, policies and keys.

        Raises Refused (NotRoot) if the target's key is not its root key, Refused (NotAnExport) if the response cannot
        be parsed, and the errors of MinIO.
        """
        self._target, self._wanted, self._deletes = target, plan.wanted, deletes
        self._present = self._read()
        if target.access_key in (*self._present.users, *self._present.keys):
            raise Refused(
                "NotRoot",
                "the access key for the target is not its root key, so the export could delete that key; "
                "use MinIO's root user",
            )
        self.lost = [*plan.lost]
        self.added = self.removed = 0
        self._failed: set[str] = set()

    def surplus(self) -> list[tuple[str, str]]:
        """Return the kind and name of each item that exists only in MinIO, in an order in which they can be removed."""
        present, wanted = self._present, self._wanted
        keys = [name for name, key in present.keys.items() if not key.is_external and name not in _OWN_KEYS]
        return [
            *(("key", name) for name in keys if name not in wanted.keys),
            *(("user", name) for name in present.users if name not in wanted.users),
            *(("group", name) for name in present.groups if name not in wanted.groups),
            *(("policy", name) for name in present.policies if name not in (*wanted.policies, *OF_MINIO)),
        ]

    def changes(self) -> list[tuple[str, str]]:
        """Return the kind and name of each item that is missing or different in MinIO."""
        present = _values(self._present)
        return [one for one, value in _values(self._wanted).items() if present.get(one) != value]

    def withdraw(self) -> None:
        """Remove the items that differ from MinIO. For a user who exists in this cluster, also remove the access keys
        that exist only in MinIO."""
        present, surplus = self._present, self.surplus()
        gone = [
            (kind, name) for kind, name in surplus if kind == "key" and present.keys[name].parent in self._wanted.users
        ]
        existing = _values(present)
        changed = [one for one in self.changes() if one in existing and one[0] != "policy"]
        removed = {*gone, *changed, *(surplus if self._deletes else ())}
        for kind, name in sorted(removed, key=lambda one: (("key", "user", "group", "policy").index(one[0]), one)):
            with self._attempt(f"{kind} {name}", "not removed from the target: "):
                self._remove(kind, name)
                self.removed += (kind, name) in surplus
        self.lost += (
            f"{kind} {name}: it exists only at the target; pass --delete to remove it"
            for kind, name in surplus
            if (kind, name) not in removed
        )
        # Old MinIO releases list local users too.
        external = present.external.keys() - {*present.users, *present.groups}
        if count := len(external) + sum(key.is_external for key in present.keys.values()):
            keys = plural(
                count,
                "access key or policy attachment of an LDAP or OpenID Connect user remains",
                "access keys and policy attachments of LDAP or OpenID Connect users remain",
            )
            self.lost.append(f"{keys} unchanged at the target")
        if removed:
            self._present = self._read()

    def add(self) -> None:
        """Create the users, groups, policies and keys that are missing in MinIO."""
        wanted, changes = self._wanted, self.changes()
        policies, users, groups, keys = (
            [name for each, name in changes if each == kind] for kind in ("policy", "user", "group", "key")
        )
        for name in policies:
            with self._attempt(f"policy {name}"):
                self._target.admin("PUT add-canned-policy", json.dumps(wanted.policies[name]).encode(), name=name)
        for name in users:
            with self._attempt(f"user {name}"):
                self._set_secret(name, secrets.token_hex(20), "enabled")
                self._attach(name, wanted.user_policies.get(name, ()), is_group=False)
        for name in [
            name for name, group in wanted.groups.items() if name in groups or {*users} & {*(group.members or ())}
        ]:
            with self._attempt(f"group {name}"):
                self._fill_group(name, is_new=name in groups)
        for name in keys:
            with self._attempt(f"key {name}"):
                self._add_key(name, wanted.keys[name])
        for name in users:
            with self._attempt(f"user {name}"):
                self._require(f"group {group}" for group, one in wanted.groups.items() if name in (one.members or ()))
                if f"user {name}" not in self._failed:
                    self._set_secret(name, wanted.users[name].secret, wanted.users[name].status)
        for name in (name for name in keys if f"key {name}" not in self._failed):
            with self._attempt(f"key {name}"):
                self._finish_key(name, wanted.keys[name])
        self.added = sum(f"{kind} {name}" not in self._failed for kind, name in changes)

    def _read(self) -> Export:
        return read_export(io.BytesIO(self._target.admin("GET export-iam")))

    @contextlib.contextmanager
    def _attempt(self, what: str, about: str = "") -> Iterator[None]:
        try:
            yield
        except Refused as error:
            if error.code in FATAL:
                raise
            self._failed.add(what)
            self.lost.append(f"{what}: {about}{reason_of(error)}")

    def _require(self, needed: Iterable[str]) -> None:
        if lacking := next((what for what in needed if what in self._failed), None):
            raise Refused(
                "Incomplete", f"it was not activated, because the {lacking} could not be created at the target"
            )

    def _remove(self, kind: str, name: str) -> None:
        admin = self._target.admin
        if kind == "group":
            if members := json.loads(admin("GET group", group=name)).get("members"):
                self._update_group(name, members, removes=True)
            self._update_group(name, [], removes=True)
        elif kind == "policy":
            admin("DELETE remove-canned-policy", name=name)
        else:
            admin("DELETE remove-user" if kind == "user" else "DELETE delete-service-account", accessKey=name)

    def _update_group(self, name: str, members: list[str], *, removes: bool) -> None:
        change = {"group": name, "members": members, "isRemove": removes}
        self._target.admin("PUT update-group-members", json.dumps(change).encode())

    def _fill_group(self, name: str, *, is_new: bool) -> None:
        group = self._wanted.groups[name]
        self._require(f"policy {policy}" for policy in self._wanted.group_policies.get(name, ()))
        self._update_group(
            name, [one for one in group.members or () if f"user {one}" not in self._failed], removes=False
        )
        if is_new:
            self._target.admin("PUT set-group-status", group=name, status="enabled")
            self._attach(name, self._wanted.group_policies.get(name, ()), is_group=True)
        self._target.admin("PUT set-group-status", group=name, status=group.status)

    def _set_secret(self, name: str, secret: str, status: str) -> None:
        self._target.admin("PUT add-user", {"secretKey": secret, "status": status}, accessKey=name)

    def _attach(self, name: str, policies: tuple[str, ...], *, is_group: bool) -> None:
        self._require(f"policy {policy}" for policy in policies)
        if policies:
            holder = {"userOrGroup": name, "isGroup": str(is_group).lower()}
            self._target.admin("PUT set-user-or-group-policy", policyName=",".join(policies), **holder)

    def _add_key(self, name: str, key: ExportedKey) -> None:
        """Create an access key with a random secret. MinIO creates every key as active, and only for an enabled
        user."""
        fields: dict[str, object] = {"accessKey": name, "name": key.name, "description": key.description}
        fields |= {"targetUser": key.parent, "secretKey": secrets.token_hex(20)}
        fields |= {"policy": key.session_policy} if key.session_policy else {}
        fields |= {"expiration": key.expiration} if key.expiration else {}
        self._target.admin("PUT add-service-account", fields)

    def _finish_key(self, name: str, key: ExportedKey) -> None:
        """Set the real secret and status of an access key. The request repeats the key's policy, because some MinIO
        releases would otherwise drop it."""
        self._require([f"user {key.parent}"])
        change: dict[str, object] = {"newSecretKey": key.secret, "newStatus": key.status}
        change |= {"newPolicy": key.session_policy} if key.session_policy else {}
        self._target.admin("POST update-service-account", change, accessKey=name)


def _values(state: Export) -> dict[tuple[str, str], object]:
    """Return a comparable value for each policy, group, user and key, indexed by kind and name. The value covers
    everything that affects permissions."""
    policies = {name: meaning_of(document) for name, document in state.policies.items()}

    def held(names: tuple[str, ...]) -> object:
        return {name: policies.get(name) for name in names}

    groups = {name: (group.status, held(state.group_policies.get(name, ()))) for name, group in state.groups.items()}
    memberships: dict[str, dict[str, object]] = {}
    for name, group in state.groups.items():
        for member in group.members or ():
            memberships.setdefault(member, {})[name] = groups[name]
    found: dict[tuple[str, str], object] = {("policy", name): value for name, value in policies.items()}
    found |= {("group", name): value for name, value in groups.items()}
    keys: dict[str, dict[str, object]] = {}
    for name, key in state.keys.items():
        policy = key.session_policy if key.session_policy and key.session_policy.get("Statement") else None
        ends_s = max(0, parse_iso_ms(key.expiration or "") or 0) // 1000
        is_active = key.status in ("on", "enabled")
        found["key", name] = key.parent, key.secret, is_active, meaning_of(policy), key.name, key.description, ends_s
        keys.setdefault(key.parent, {})[name] = found["key", name]
    for name, user in state.users.items():
        # MinIO cannot add a key to a disabled user, so a disabled user is recreated whenever its keys change.
        fixed_keys = keys.get(name) if user.status != "enabled" else None
        rights = held(state.user_policies.get(name, ())), memberships.get(name)
        found["user", name] = user.secret, user.status, rights, fixed_keys
    return found
