"""Commands on named keys, and on the object keys that they wrap."""

from metaraft.protocol.base import Command, Done
from metaraft.protocol.named_keys import KeyVersion, NamedKey, VaultKey

NAMED_KEYS_MAX = 10_000
"""Named keys of a cluster (chosen: one for each bucket)."""

KEY_VERSIONS_MAX = 16
"""Versions of one key that are in use (chosen)."""

KEY_ACCOUNTS_MAX = 100
"""Accounts that one key lists (chosen)."""


class AddNamedKey(Command[Done], frozen=True, tag="add_named_key"):
    """Create a key with one version. Refused: NamedKeyExists, InvalidArgument, TooManyNamedKeys."""

    name: str
    key_id: str
    version: KeyVersion
    vault: VaultKey | None = None
    accounts: tuple[str, ...] = ()

    level_min, heavy, grows = 3, False, True


class ChangeNamedKey(Command[Done], frozen=True, tag="change_named_key"):
    """Replace the properties that are not None. Refused: NoSuchNamedKey, InvalidArgument."""

    name: str
    enabled: bool | None = None
    accounts: tuple[str, ...] | None = None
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


type NamedKeyCommand = AddNamedKey | ChangeNamedKey | RotateNamedKey | ResealNamedKey | RemoveNamedKey
