"""The JSON request and response bodies for named keys on the operator port."""

from typing import Annotated

import msgspec

_Word = Annotated[str, msgspec.Meta(pattern=r"\A[!-~]*\Z", max_length=4096)]
_Path = Annotated[str, msgspec.Meta(pattern=r"(?a)\A(?:\w[\w.@-]*(?:/\w[\w.@-]*)*)?\Z", max_length=256)]
_Pem = Annotated[str, msgspec.Meta(max_length=16_384)]


class VaultBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The settings for reaching a key in Vault.

    `secret` is a token, or the secret id of the AppRole `role_id`. `kubernetes_role` logs in with the service account
    of each process instead of a `secret`. `auth_mount` is the path of the Kubernetes or AppRole login method. `ca` has
    the CA certificates to trust, and `certificate` has a client certificate with its private key.

    A field that is None keeps its value, or gets its default: `transit` for `mount`, and the named key's name for
    `key`. Setting a new `url` discards all previous credentials.
    """

    url: _Word | None = None
    mount: _Path | None = None
    key: _Path | None = None
    namespace: _Path | None = None
    secret: _Word | None = None
    role_id: _Word | None = None
    ca: _Pem | None = None
    certificate: _Pem | None = None
    kubernetes_role: _Path | None = None
    auth_mount: _Path | None = None

    def __repr__(self) -> str:
        return "VaultBody()"


class NewKeyBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that adds a named key. `users` lists the names of the users who may use the key, or `*` for
    everybody."""

    name: str
    users: tuple[str, ...] = ()
    vault: VaultBody | None = None


class KeyChangeBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a request that changes a named key."""

    enabled: bool | None = None
    users: tuple[str, ...] | None = None
    vault: VaultBody | None = None


class VaultEntry(msgspec.Struct):
    """The location of a named key in Vault."""

    url: str
    mount: str
    key: str
    namespace: str


class NamedKeyEntry(msgspec.Struct):
    """A named key with its usage.

    `versions` and `uploads` count the object versions and uploads that use the key. `outdated` counts those that still
    have to be rewrapped with the key's newest `version`. `problem` explains why the responding process cannot use the
    key.
    """

    name: str
    arn: str
    enabled: bool
    version: int
    created: str
    rotated: str | None
    users: list[str]
    vault: VaultEntry | None
    versions: int
    uploads: int
    outdated: int
    problem: str | None = None
    warning: str | None = None


class NamedKeyList(msgspec.Struct):
    """All named keys. `unreadable` counts the versions and uploads whose key was removed, by the key's name."""

    keys: list[NamedKeyEntry]
    unreadable: dict[str, int]
