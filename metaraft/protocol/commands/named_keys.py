"""Commands on named keys, and on the object keys that they wrap."""

import msgspec

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import Which
from metaraft.protocol.named_keys import KeyVersion, NamedKey, VaultKey, WrappedKey
from metaraft.protocol.results import ObjectDone

NAMED_KEYS_MAX = 10_000
"""Named keys of a cluster (one for each bucket)."""

KEY_VERSIONS_MAX = 16
"""Versions of one key that are in use."""

KEY_USERS_MAX = 100
"""Users that one key lists."""

REWRAPS_MAX = 256
"""Wrapped keys in one command, which bounds the time to apply it."""


class AddNamedKey(Command[Done], frozen=True, tag="add_named_key"):
    """Create a key with one version. Refused: NamedKeyExists, InvalidArgument, TooManyNamedKeys."""

    name: str
    key_id: str
    version: KeyVersion
    vault: VaultKey | None = None
    users: tuple[str, ...] = ()

    level_min, heavy, grows = 3, False, True


class ChangeNamedKey(Command[Done], frozen=True, tag="change_named_key"):
    """Replace the properties that are not None. Refused: NoSuchNamedKey, InvalidArgument."""

    name: str
    enabled: bool | None = None
    users: tuple[str, ...] | None = None
    vault: VaultKey | None = None

    level_min, heavy, grows = 3, False, False


class RotateNamedKey(Command[Done], frozen=True, tag="rotate_named_key"):
    """Add a newest version, and delete the unused versions that an earlier rotation has replaced.
    Refused: NoSuchNamedKey, NamedKeyDisabled, InvalidArgument, TooManyKeyVersions. Unavailable: NamedKeyChanged."""

    name: str
    key_id: str
    version: KeyVersion

    level_min, heavy, grows = 3, False, False


class ResealNamedKey(Command[Done], frozen=True, tag="reseal_named_key"):
    """Replace the sealed values of the key `old` by those of `new`, which has the same secrets under another cluster
    key. Refused: NoSuchNamedKey, InvalidArgument. Unavailable: NamedKeyChanged."""

    old: NamedKey
    new: NamedKey

    level_min, heavy, grows = 3, False, False


class RemoveNamedKey(Command[Done], frozen=True, tag="remove_named_key"):
    """Delete a key. With `in_use` also if objects use it, which are then unreadable for good.
    Refused: NoSuchNamedKey, InvalidArgument, NamedKeyInUse, ObjectLocked."""

    name: str
    in_use: bool = False

    level_min, heavy, grows = 3, False, False


class Rewrap(msgspec.Struct, frozen=True, array_like=True):
    """Replace `old` by `new` in the version or upload that `FindOutdatedKeys` has named `row`."""

    row: bytes
    old: WrappedKey
    new: WrappedKey


class RewrapKeys(Command[Done], frozen=True, tag="rewrap_keys"):
    """Replace wrapped keys, also of locked versions. A replacement is skipped if its row has changed, or if its key
    cannot be used."""

    rewraps: tuple[Rewrap, ...]
    epoch: int = 0

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[()]:
        return ()  # both wrapped keys give the same object key


class SetObjectKey(Command[ObjectDone], frozen=True, tag="set_object_key"):
    """Replace the wrapped key `old` of the current version, or of the version `which`, by `new` in the mode `kms`.

    The result and the refusals are those of SetTags, plus ObjectLocked, NoSuchNamedKey and NamedKeyDisabled.
    Unavailable: SourceChanged, NamedKeyChanged.
    """

    bucket: str
    key: str
    old: WrappedKey
    new: WrappedKey
    bucket_key: bool = False
    which: Which | None = None

    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


type NamedKeyCommand = (
    AddNamedKey | ChangeNamedKey | RotateNamedKey | ResealNamedKey | RemoveNamedKey | RewrapKeys | SetObjectKey
)
