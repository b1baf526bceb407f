"""Updates the users, groups, policies and access keys of a MinIO server to match a plan.

Whatever differs is first removed from MinIO, and later created again. A new user or key has a random secret until all
policies and groups of that user are attached. So an interrupted or refused step never leaves anybody with a partial set
of policies, which could lack a Deny.

An item that this cluster never had is foreign. The export leaves it unchanged, together with each item that cannot be
changed without it, unless the owner passes `--make-users-equal`.
"""

import contextlib
import io
import json
import secrets
from collections.abc import Iterable, Iterator

from api.client.s3 import server_reason_of
from api.migration.exporting.identities import IdentityPlan
from api.migration.exporting.options import Options
from api.migration.exporting.policies import normalize_policy
from api.migration.exporting.provenance import Provenance
from api.migration.exporting.stores import TargetClient
from api.migration.importing.attempts import FATAL_CODES
from api.migration.minio.users.export import ExportedKey, ExportedUser, IamExport, read_iam_export
from api.protocols.iam.entities.aws_policies import MINIO_POLICIES
from api.runtime.http.timestamps import parse_iso_ms
from cluster.errors import Refused
from cluster.text import plural

_MINIO_INTERNAL_KEYS = ("site-replicator-0",)
"""The service accounts that MinIO creates for itself."""

_REMOVAL_ORDER = ("key", "user", "group", "policy")

_FOREIGN_REASON = "nothing shows that {} came from this cluster; to override, pass --delete --make-users-equal"


class MinioUserSync:
    """Applies a plan of users, groups, policies and keys to MinIO.

    `lost` has a report line for each item that is omitted or remains at the target. `added` and `removed` count the
    changed items. `untouched` has the reason for each item that differs and must not be changed.
    """

    def __init__(self, target: TargetClient, plan: IdentityPlan, provenance: Provenance, options: Options) -> None:
        """Read MinIO's current users, groups, policies and keys.

        Raises Refused (NotRoot) if the target's key is not its root key, Refused (NotAnExport) if the response cannot
        be parsed, and the errors of MinIO.
        """
        self._target, self._wanted, self._deletes = target, plan.wanted, options.deletes
        self._provenance = provenance
        self._current = self._read_iam_state()
        if target.access_key in (*self._current.users, *self._current.keys):
            raise Refused(
                "NotRoot",
                "the access key for the target is not its root key, so the export could delete that key; "
                "use MinIO's root user",
            )
        self.lost = [*plan.lost]
        self.added = self.removed = 0
        self._failed: set[str] = set()
        self.untouched: dict[tuple[str, str], str] = {}
        if not (options.deletes and options.equal_users):
            self.untouched = self._find_untouchable_items()

    def target_only_items(self) -> list[tuple[str, str]]:
        """Return the kind and name of each item that exists only in MinIO, in an order in which they can be removed."""
        current, wanted = self._current, self._wanted
        keys = [name for name, key in current.keys.items() if not key.is_external and name not in _MINIO_INTERNAL_KEYS]
        return [
            *(("key", name) for name in keys if name not in wanted.keys),
            *(("user", name) for name in current.users if name not in wanted.users),
            *(("group", name) for name in current.groups if name not in wanted.groups),
            *(("policy", name) for name in current.policies if name not in (*wanted.policies, *MINIO_POLICIES)),
        ]

    def changed_items(self) -> list[tuple[str, str]]:
        """Return the kind and name of each user, group, policy or access key that is missing or different in MinIO."""
        current = _comparable_iam_items(self._current)
        wanted = _comparable_iam_items(self._wanted)
        return [one for one, value in wanted.items() if current.get(one) != value and one not in self.untouched]

    def _find_untouchable_items(self) -> dict[tuple[str, str], str]:
        """Return the differing items that are foreign, or whose change would also change a foreign item."""
        current, wanted, changed = self._current, self._wanted, self.changed_items()
        existing, surplus = _comparable_iam_items(current), self.target_only_items()
        # An item with the same secret key as in this cluster is the same item.
        own = {("user", name) for name, one in wanted.users.items() if _has_secret(current.users.get(name), one.secret)}
        own |= {("key", name) for name, one in wanted.keys.items() if _has_secret(current.keys.get(name), one.secret)}
        differing = [one for one in (*changed, *surplus) if one in existing]
        foreign = {one for one in differing if one not in own and not self._provenance.had_iam_item(*one)}
        # MinIO's releases differ in their built-in policies, so a difference does not show that somebody changed one.
        foreign -= {("policy", name) for name in MINIO_POLICIES}
        found = dict.fromkeys(sorted(foreign), _FOREIGN_REASON.format("it"))
        for kind, name in sorted(foreign):
            for one in _list_dependencies(current, kind, name):
                if one in differing:
                    found.setdefault(one, _FOREIGN_REASON.format(f"the {kind} {name}, which depends on it,"))
        for kind, name in sorted(changed, key=lambda one: -_REMOVAL_ORDER.index(one[0])):
            for one in _list_dependencies(wanted, kind, name):
                if one in found:
                    found.setdefault((kind, name), f"it depends on the {' '.join(one)}, which stays unchanged")
        return found

    def remove_outdated_iam_items(self) -> None:
        """Remove from MinIO the users, groups, policies and keys that differ from the plan. For a user who exists in
        this cluster, also remove the access keys that exist only in MinIO."""
        current, surplus = self._current, [one for one in self.target_only_items() if one not in self.untouched]
        self.lost += (f"{kind} {name}: unchanged at the target: {why}" for (kind, name), why in self.untouched.items())
        for one in _comparable_iam_items(self._wanted).keys() - self.untouched.keys():
            self._provenance.record_iam_item(*one, exists=True)
        gone = [
            (kind, name) for kind, name in surplus if kind == "key" and current.keys[name].parent in self._wanted.users
        ]
        existing = _comparable_iam_items(current)
        changed = [one for one in self.changed_items() if one in existing and one[0] != "policy"]
        removed = {*gone, *changed, *(surplus if self._deletes else ())}
        for kind, name in sorted(removed, key=lambda one: (_REMOVAL_ORDER.index(one[0]), one)):
            with self._record_refusal(f"{kind} {name}", "not removed from the target: "):
                self._remove_iam_item(kind, name)
                if (kind, name) in surplus:
                    self.removed += 1
                    self._provenance.record_iam_item(kind, name, exists=False)
        self.lost += (
            f"{kind} {name}: it exists only at the target; pass --delete to remove it"
            for kind, name in surplus
            if (kind, name) not in removed
        )
        # Old MinIO releases also list local users among the external users, so exclude them.
        external = current.external.keys() - {*current.users, *current.groups}
        if count := len(external) + sum(key.is_external for key in current.keys.values()):
            keys = plural(
                count,
                "access key or policy attachment of an LDAP or OpenID Connect user remains",
                "access keys and policy attachments of LDAP or OpenID Connect users remain",
            )
            self.lost.append(f"{keys} unchanged at the target")
        if removed:
            self._current = self._read_iam_state()

    def create_missing_iam_items(self) -> None:
        """Create the users, groups, policies and keys that are missing in MinIO."""
        wanted, changes = self._wanted, self.changed_items()
        policies, users, groups, keys = (
            [name for each, name in changes if each == kind] for kind in ("policy", "user", "group", "key")
        )
        for name in policies:
            with self._record_refusal(f"policy {name}"):
                self._target.call_admin("PUT add-canned-policy", json.dumps(wanted.policies[name]).encode(), name=name)
        for name in users:
            with self._record_refusal(f"user {name}"):
                self._set_user_secret_and_status(name, secrets.token_hex(20), "enabled")
                self._attach_policies(name, wanted.user_policies.get(name, ()), is_group=False)
        for name in [
            name for name, group in wanted.groups.items() if name in groups or {*users} & {*(group.members or ())}
        ]:
            with self._record_refusal(f"group {name}"):
                self._configure_group(name, is_new=name in groups)
        for name in keys:
            with self._record_refusal(f"key {name}"):
                self._add_access_key(name, wanted.keys[name])
        for name in users:
            with self._record_refusal(f"user {name}"):
                self._require_dependencies_created(
                    f"group {group}" for group, one in wanted.groups.items() if name in (one.members or ())
                )
                if f"user {name}" not in self._failed:
                    self._set_user_secret_and_status(name, wanted.users[name].secret, wanted.users[name].status)
        for name in (name for name in keys if f"key {name}" not in self._failed):
            with self._record_refusal(f"key {name}"):
                self._set_key_secret_and_status(name, wanted.keys[name])
        self.added = sum(f"{kind} {name}" not in self._failed for kind, name in changes)

    def _read_iam_state(self) -> IamExport:
        return read_iam_export(io.BytesIO(self._target.call_admin("GET export-iam")))

    @contextlib.contextmanager
    def _record_refusal(self, what: str, message_prefix: str = "") -> Iterator[None]:
        try:
            yield
        except Refused as error:
            if error.code in FATAL_CODES:
                raise
            self._failed.add(what)
            self.lost.append(f"{what}: {message_prefix}{server_reason_of(error)}")

    def _require_dependencies_created(self, needed: Iterable[str]) -> None:
        if lacking := next((what for what in needed if what in self._failed), None):
            raise Refused(
                "Incomplete", f"it was not activated, because the {lacking} could not be created at the target"
            )

    def _remove_iam_item(self, kind: str, name: str) -> None:
        admin = self._target.call_admin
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
        self._target.call_admin("PUT update-group-members", json.dumps(change).encode())

    def _configure_group(self, name: str, *, is_new: bool) -> None:
        group = self._wanted.groups[name]
        self._require_dependencies_created(f"policy {policy}" for policy in self._wanted.group_policies.get(name, ()))
        members = [one for one in group.members or () if ("user", one) not in self.untouched]
        self._update_group(name, [one for one in members if f"user {one}" not in self._failed], removes=False)
        if is_new:
            self._target.call_admin("PUT set-group-status", group=name, status="enabled")
            self._attach_policies(name, self._wanted.group_policies.get(name, ()), is_group=True)
        self._target.call_admin("PUT set-group-status", group=name, status=group.status)

    def _set_user_secret_and_status(self, name: str, secret: str, status: str) -> None:
        self._target.call_admin("PUT add-user", {"secretKey": secret, "status": status}, accessKey=name)

    def _attach_policies(self, name: str, policies: tuple[str, ...], *, is_group: bool) -> None:
        self._require_dependencies_created(f"policy {policy}" for policy in policies)
        if policies:
            holder = {"userOrGroup": name, "isGroup": str(is_group).lower()}
            self._target.call_admin("PUT set-user-or-group-policy", policyName=",".join(policies), **holder)

    def _add_access_key(self, name: str, key: ExportedKey) -> None:
        """Create an access key with a random secret. MinIO creates every key as active, and only for an enabled
        user."""
        fields: dict[str, object] = {"accessKey": name, "name": key.name, "description": key.description}
        fields |= {"targetUser": key.parent, "secretKey": secrets.token_hex(20)}
        fields |= {"policy": key.session_policy} if key.session_policy else {}
        fields |= {"expiration": key.expiration} if key.expiration else {}
        self._target.call_admin("PUT add-service-account", fields)

    def _set_key_secret_and_status(self, name: str, key: ExportedKey) -> None:
        """Set the real secret and status of an access key. The request repeats the key's policy, because some MinIO
        releases would otherwise drop it."""
        self._require_dependencies_created([f"user {key.parent}"])
        change: dict[str, object] = {"newSecretKey": key.secret, "newStatus": key.status}
        change |= {"newPolicy": key.session_policy} if key.session_policy else {}
        self._target.call_admin("POST update-service-account", change, accessKey=name)


def _has_secret(item: ExportedUser | ExportedKey | None, secret: str) -> bool:
    return item is not None and item.secret == secret


def _list_dependencies(state: IamExport, kind: str, name: str) -> list[tuple[str, str]]:
    """Return the items from which a key, a user or a group gets its permissions."""
    if kind == "key":
        return [("user", state.keys[name].parent)]
    attached = {"user": state.user_policies, "group": state.group_policies}.get(kind, {}).get(name, ())
    groups = (group for group, one in state.groups.items() if kind == "user" and name in (one.members or ()))
    return [*(("policy", one) for one in attached), *(("group", one) for one in groups)]


def _comparable_iam_items(state: IamExport) -> dict[tuple[str, str], object]:
    """Return a comparable value for each policy, group, user and key, indexed by kind and name. The value covers
    everything that affects permissions."""
    policies = {name: normalize_policy(document) for name, document in state.policies.items()}

    def policies_by_name(names: tuple[str, ...]) -> object:
        return {name: policies.get(name) for name in names}

    groups = {
        name: (group.status, policies_by_name(state.group_policies.get(name, ())))
        for name, group in state.groups.items()
    }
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
        found["key", name] = (
            key.parent,
            key.secret,
            is_active,
            normalize_policy(policy),
            key.name,
            key.description,
            ends_s,
        )
        keys.setdefault(key.parent, {})[name] = found["key", name]
    for name, user in state.users.items():
        # MinIO cannot add a key to a disabled user, so a disabled user is recreated whenever its keys change.
        fixed_keys = keys.get(name) if user.status != "enabled" else None
        permissions = policies_by_name(state.user_policies.get(name, ())), memberships.get(name)
        found["user", name] = user.secret, user.status, permissions, fixed_keys
    return found
