"""Commands that manage named encryption keys (KMS keys), and the object keys that they wrap."""

import msgspec

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.model import VersionSelector
from metaraft.protocol.named_keys import KeyVersion, NamedKey, VaultKey, WrappedKey
from metaraft.protocol.results import ObjectDone

NAMED_KEYS_MAX = 10_000
"""The maximum number of named encryption keys in a cluster, which allows one key for each bucket."""

KEY_VERSIONS_MAX = 16
"""The maximum number of versions of one named key that can be in use."""

KEY_USERS_MAX = 100
"""The maximum number of users that can be allowed to use one named (KMS) encryption key."""

REWRAPS_MAX = 256
"""The maximum number of object keys that one `RewrapKeys` replaces, which bounds the time to apply it."""


class AddNamedKey(Command[Done], frozen=True, tag="add_named_key"):
    """Create a named encryption key with its first version. Refused: NamedKeyExists, InvalidArgument,
    TooManyNamedKeys."""

    name: str
    key_id: str
    version: KeyVersion
    vault: VaultKey | None = None
    users: tuple[str, ...] = ()

    level_min, heavy, grows = 3, False, False


class ChangeNamedKey(Command[Done], frozen=True, tag="change_named_key"):
    """Change the properties of a named key. A field that is None stays unchanged. Refused: NoSuchNamedKey,
    InvalidArgument."""

    name: str
    enabled: bool | None = None
    users: tuple[str, ...] | None = None
    vault: VaultKey | None = None

    level_min, heavy, grows = 3, False, False


class RotateNamedKey(Command[Done], frozen=True, tag="rotate_named_key"):
    """Add a new version to a named key, and delete the unused versions that earlier rotations have replaced.

    Refused: NoSuchNamedKey, NamedKeyDisabled, InvalidArgument, TooManyKeyVersions. Unavailable: NamedKeyChanged.
    """

    name: str
    key_id: str
    version: KeyVersion

    level_min, heavy, grows = 3, False, False


class ResealNamedKey(Command[Done], frozen=True, tag="reseal_named_key"):
    """Replace the encrypted secrets of the named key `old` with the values in `new`, which are the same secrets
    encrypted with another cluster key. Refused: NoSuchNamedKey, InvalidArgument. Unavailable: NamedKeyChanged."""

    old: NamedKey
    new: NamedKey

    level_min, heavy, grows = 3, False, False


class RemoveNamedKey(Command[Done], frozen=True, tag="remove_named_key"):
    """Delete a named key. With `in_use`, the key is deleted even if objects use it, which makes them permanently
    unreadable. Refused: NoSuchNamedKey, InvalidArgument, NamedKeyInUse, ObjectLocked."""

    name: str
    in_use: bool = False

    level_min, heavy, grows = 3, False, False


class Rewrap(msgspec.Struct, frozen=True, array_like=True):
    """The replacement of the wrapped object key `old` by `new` in one version or upload. `row` identifies the version
    or upload, as returned by `FindOutdatedKeys`."""

    row: bytes
    old: WrappedKey
    new: WrappedKey


class RewrapKeys(Command[Done], frozen=True, tag="rewrap_keys"):
    """Replace the wrapped (encrypted) object keys of versions and uploads, including versions under Object Lock. A
    replacement is skipped if its row has changed, or if the named (KMS) key that wraps it cannot be used."""

    rewraps: tuple[Rewrap, ...]
    epoch: int = 0

    level_min, heavy, grows = 3, True, False

    @property
    def changed_keys(self) -> tuple[()]:
        return ()  # no read is affected, because the unwrapped encryption key of each object stays the same


class SetObjectKey(Command[ObjectDone], frozen=True, tag="set_object_key"):
    """Switch a version to SSE-KMS with another named key, by replacing its wrapped object key `old` with `new`. Applies
    to the current version, or to the version `which`.

    The result and the refusals are those of `SetTags`, plus ObjectLocked, NoSuchNamedKey and NamedKeyDisabled.
    Unavailable: SourceChanged, NamedKeyChanged.
    """

    bucket: str
    key: str
    old: WrappedKey
    new: WrappedKey
    bucket_key: bool = False
    which: VersionSelector | None = None

    level_min, heavy, grows = 3, False, False

    @property
    def changed_keys(self) -> tuple[str]:
        return (self.key,)


type NamedKeyCommand = (
    AddNamedKey | ChangeNamedKey | RotateNamedKey | ResealNamedKey | RemoveNamedKey | RewrapKeys | SetObjectKey
)
