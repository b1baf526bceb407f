"""The options of an export, and the changes at the target that they permit. Does no I/O."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from api.migration.exporting.identities import ClusterIdentities
from api.migration.importing.run import JOBS_DEFAULT
from trilith._protocol.presigning import DEFAULT_REGION

FOREIGN_REASON = "it is foreign"
"""The reason why an item stays at the target if nothing shows that it came from this cluster."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """The options of an export.

    * `buckets` limits the export to these buckets. The users are then not exported.
    * `new_names` maps buckets of this cluster to their names at the target.
    * `deletes` removes from the target what this cluster once had and has removed.
    * `equal_buckets` lists the target's buckets in which `deletes` also covers what this cluster never had.
      `equal_users` does the same for MinIO's users, groups, policies and keys.
    * `bypasses_locks` lets `deletes` lift legal holds and governance retentions.
    * `allows_plain` sends encrypted objects unencrypted if the target cannot encrypt.
    * `identities` reads the users. It is None unless the export runs on a host of the cluster.
    * `registered_targets` returns the URL of each target that `trilith target add` has registered, by name.
    """

    buckets: Sequence[str] = ()
    new_names: Mapping[str, str] = field(default_factory=dict)
    deletes: bool = False
    equal_buckets: Collection[str] = ()
    equal_users: bool = False
    bypasses_locks: bool = False
    allows_plain: bool = False
    jobs: int = JOBS_DEFAULT
    region: str = DEFAULT_REGION
    identities: Callable[[], ClusterIdentities] | None = None
    registered_targets: Callable[[], Mapping[str, str]] = dict


@dataclass(frozen=True, slots=True)
class Consent:
    """Decides what an export may replace, remove or weaken in one bucket of the target.

    `registered_as` is the name of the registered target that the bucket belongs to, if any. `confirmed` lists the
    protections that the confirmed plan weakens. It is None if the owner has agreed in advance, with `--yes`.
    `suspicion` says why the bucket may be a registered target under another address. `--delete` then does not apply.

    Each method returns why the change is not allowed, or an empty string if it is allowed. `is_own` means that this
    cluster once had the item.
    """

    bucket: str
    options: Options
    registered_as: str = ""
    confirmed: Collection[str] | None = None
    suspicion: str = ""

    @property
    def covers_foreign(self) -> bool:
        """Whether the owner has named this bucket, so that the export may also delete what this cluster never had."""
        return self.options.deletes and self.bucket in self.options.equal_buckets

    @property
    def bypasses_locks(self) -> bool:
        """Whether legal holds and governance retentions may be lifted."""
        return self.options.deletes and self.options.bypasses_locks and not (self.registered_as or self.suspicion)

    def add_delete_option(self, option: str) -> str:
        """Return an option together with `--delete`, unless the owner has passed that already."""
        return option if self.options.deletes else f"--delete {option}"

    def why_not_replace(self, *, is_own: bool) -> str:
        """Decide whether an object or a setting may be replaced by this cluster's."""
        if self.registered_as:
            return f"the bucket belongs to the target {self.registered_as} of this cluster"
        if is_own or self.covers_foreign:
            return ""
        return FOREIGN_REASON

    def why_not_remove(self, *, is_own: bool) -> str:
        """Decide whether a version, a setting or the bucket may be removed."""
        return self.why_not_replace(is_own=is_own) or (
            self.suspicion if self.options.deletes else "pass --delete to remove it"
        )

    def why_not_weaken(self, protection: str, *, is_own: bool) -> str:
        """Decide whether a protection may be weakened. `protection` is its name in the plan."""
        if why := self.why_not_replace(is_own=is_own):
            return why
        if not self.options.deletes:
            return "it protects the bucket; pass --delete to change it"
        if self.suspicion:
            return self.suspicion
        if self.confirmed is not None and protection not in self.confirmed:
            return "the confirmed plan did not list this change; run the export again"
        return ""
