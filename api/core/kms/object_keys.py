"""Creates and decrypts the keys of objects and uploads, which are wrapped with a named key or with the client's SSE-C
key.

An SSE-C key is only kept for the duration of its request, and never appears in an error.

Unwrapping and verifying the key of an inline object takes a fifth of the time of its GET. So the keys of recently read
inline objects are cached, if a named key in the cluster has wrapped them. Each read still needs the permission to use
that named key, and the object's rows must be unchanged.
"""

from collections import OrderedDict

from msgspec.structs import replace

from api.core.access.call import Call
from api.core.encryption.choice import EncryptionChoice
from api.core.encryption.cipher import (
    Checksums,
    ObjectKey,
    PartList,
    part_list_authentication_tag,
    part_numbers_and_sizes,
)
from api.core.encryption.sealing import seal, unseal, wrapped_key_associated_data
from api.core.kms.names import key_name
from api.core.kms.permissions import NamedKeyUse
from api.core.kms.service import KeyService
from api.runtime.http.records import record
from cluster.errors import Corrupt, Refused, translate_refusal
from metaraft.protocol.encryption import Encryption
from metaraft.protocol.model import Inline, Upload, Version
from metaraft.protocol.named_keys import WrappedKey

type BucketAndKey = tuple[str, str]
"""The bucket and key of an object. They are only used to evaluate the policies of named keys."""

CACHED_KEYS_MAX = 1024
"""The maximum number of object keys that one process caches. Each entry takes 2 KiB more than its inline object."""

_CUSTOMER_BINDING = wrapped_key_associated_data("customer", "", {})
_KEY_REQUIRED_MESSAGE = (
    "The object was stored using a form of Server Side Encryption. The correct parameters must be provided to retrieve"
    " the object."
)
_UPLOAD_KEY_REQUIRED_MESSAGE = (
    "The multipart upload initiate requested encryption. Subsequent part requests must include the appropriate"
    " encryption parameters."
)
_NOT_APPLICABLE_MESSAGE = "The encryption parameters are not applicable to this object."
_KEY_MISMATCH_MESSAGE = "The provided encryption parameters did not match the ones used originally."


@record
class NewObjectKey:
    """The plaintext key of a new object or upload, and its wrapped form for the metadata."""

    key: ObjectKey
    encryption: Encryption

    def encryption_for_object(self, parts: PartList, checksums: Checksums) -> Encryption:
        """Return the encryption metadata of a version with these parts and checksums."""
        tag, sealed = (
            part_list_authentication_tag(self.key.list_key, parts),
            self.key.encrypt_checksums(checksums, parts),
        )
        return replace(self.encryption, list_tag=tag, checksums=sealed)


class ObjectKeys:
    """Creates and decrypts object keys. Methods with a `call` parameter raise the errors of `KeyService`."""

    def __init__(self, named: KeyService) -> None:
        self._key_service = named
        self._cache: OrderedDict[bytes, tuple[object, ObjectKey]] = OrderedDict()

    async def create_key(
        self, choice: EncryptionChoice, name: BucketAndKey, call: Call, key: ObjectKey | None = None
    ) -> NewObjectKey:
        """Generate and wrap a random key for a new object. For a copy that shares chunks, wrap the source's `key`
        instead."""
        assert choice.mode is not None, "the bucket's default encryption mode must already be applied"
        key = key or ObjectKey(hides_digests=choice.mode != "s3")
        bucket_key = bool(choice.bucket_key)
        if choice.customer_key is None:
            arn = encryption_context_arn(name, bucket_key=bucket_key)
            wrapped = await self._key_service.wrap(choice.mode, choice.key_id, choice.context, key.secret, call, arn)
        else:
            wrapped = WrappedKey(seal(choice.customer_key, "object key", key.secret, _CUSTOMER_BINDING))
        return NewObjectKey(key, Encryption(choice.mode, wrapped, choice.context, bucket_key))

    async def encryption_for_shared_copy(
        self, source: Version, key: ObjectKey | None, choice: EncryptionChoice, name: BucketAndKey, call: Call
    ) -> Encryption:
        """Return the encryption metadata of a copy that shares the chunks, and therefore the object key, of an
        encrypted `source`."""
        assert key is not None, "the object key of the source must already be decrypted"
        assert source.encryption is not None, "a source with an object key must be encrypted"
        wrapped = (await self.create_key(choice, name, call, key)).encryption
        return replace(wrapped, list_tag=source.encryption.list_tag, checksums=source.encryption.checksums)

    async def authorize_rename(
        self, choice: EncryptionChoice | None, old: BucketAndKey, new: BucketAndKey, call: Call
    ) -> None:
        """Check that the caller may decrypt an object under its old name and encrypt it under its new name. Raises
        Refused otherwise.

        The encryption itself does not depend on the name, but the policies of a named key may.
        """
        if choice is not None and choice.mode == "kms":
            key, bucket_key = key_name(choice.key_id), bool(choice.bucket_key)
            await self._key_service.authorize_use(
                NamedKeyUse("kms:Decrypt", key, choice.context, encryption_context_arn(old, bucket_key=bucket_key)),
                call,
            )
            arn = encryption_context_arn(new, bucket_key=bucket_key)
            await self._key_service.authorize_use(NamedKeyUse("kms:GenerateDataKey", key, choice.context, arn), call)

    async def create_upload_key(self, choice: EncryptionChoice, name: BucketAndKey, call: Call) -> Encryption:
        """Generate a key for a new multipart upload, and return the upload's encryption metadata."""
        new = await self.create_key(choice, name, call)
        if choice.mode != "customer":
            return new.encryption
        list_key = await self._key_service.wrap_part_list_key(new.key.list_key, new.encryption.key.sealed, call)
        return replace(new.encryption, list_key=list_key)

    async def unwrap_version_key(
        self, version: Version, name: BucketAndKey, customer_key: bytes | None, call: Call
    ) -> ObjectKey | None:
        """Decrypt the object key of a version, and verify the version's list of parts. Returns None if the version is
        unencrypted.

        Raises Refused (InvalidRequest if an SSE-C key is missing or not applicable; WrongCustomerKey), and Corrupt.
        """
        encryption = version.encryption
        if encryption is None or customer_key is not None or not isinstance(version.body, Inline):
            return await self._unwrap_and_verify_parts(version, name, customer_key, call)
        checked, kept = (
            (encryption, version.size, part_numbers_and_sizes(version.body)),
            self._cache.get(encryption.key.sealed),
        )
        if kept is not None and kept[0] == checked:
            await self._key_service.authorize_unwrap(
                encryption, call, encryption_context_arn(name, bucket_key=encryption.bucket_key)
            )
            return kept[1]
        key = await self._unwrap_and_verify_parts(version, name, None, call)
        if key is not None and self._key_service.is_wrapped_by_key_in_cluster(encryption.key):
            self._cache[encryption.key.sealed] = checked, key
            if len(self._cache) > CACHED_KEYS_MAX:
                self._cache.popitem(last=False)
        return key

    async def unwrap_upload_key(
        self, upload: Upload, bucket: str, requested: EncryptionChoice | None, call: Call
    ) -> ObjectKey | None:
        """Decrypt the object key of an upload, or return None if the upload is unencrypted.

        Raises Refused (InvalidRequest) if the request's encryption parameters `requested` do not match the upload.
        """
        encryption, requested = upload.encryption, requested or EncryptionChoice(None)
        mode = requested.mode or ("kms" if requested.context else None)
        if mode is not None and (encryption is None or encryption.mode != mode):
            raise Refused("InvalidRequest", _NOT_APPLICABLE_MESSAGE)
        with translate_refusal("WrongCustomerKey", "InvalidRequest", _KEY_MISMATCH_MESSAGE):
            return await self._unwrap_object_key(
                encryption, (bucket, upload.key), requested.customer_key, call, _UPLOAD_KEY_REQUIRED_MESSAGE
            )

    async def unwrap_key_of_pending_encryption(
        self, encryption: Encryption, name: BucketAndKey, call: Call
    ) -> ObjectKey:
        """Decrypt the object key with which the steward has begun to encrypt an existing version."""
        return ObjectKey(
            await self._key_service.unwrap(
                encryption, call, encryption_context_arn(name, bucket_key=encryption.bucket_key)
            )
        )

    async def authorize_decrypt(self, encryption: Encryption | None, name: BucketAndKey, call: Call) -> None:
        """Check that the caller may decrypt with the named key of an object, if the object has one. Raises Refused
        otherwise."""
        if encryption is not None and encryption.key.name:
            await self._key_service.authorize_unwrap(
                encryption, call, encryption_context_arn(name, bucket_key=encryption.bucket_key)
            )

    async def authorize_encrypt(self, encryption: Encryption | None, name: BucketAndKey, call: Call) -> None:
        """Check that the caller may encrypt a new object with this named key, if there is one. Raises Refused
        otherwise."""
        if encryption is not None and encryption.key.name:
            arn = encryption_context_arn(name, bucket_key=encryption.bucket_key)
            await self._key_service.authorize_use(
                NamedKeyUse("kms:GenerateDataKey", encryption.key.name, encryption.context, arn), call
            )

    async def unwrap_part_list_key(self, encryption: Encryption, call: Call) -> bytes:
        """Decrypt the key that authenticates an SSE-C upload's list of parts, for a completion without the client's
        key."""
        return await self._key_service.unwrap_part_list_key(encryption, call)

    def reported_encryption(
        self, encryption: Encryption | None, customer_key: bytes | None = None
    ) -> EncryptionChoice | None:
        """Convert stored encryption metadata into the form that responses report."""
        if encryption is None:
            return None
        if encryption.mode == "kms":
            return EncryptionChoice(
                "kms", self._key_service.arn(encryption.key.name), encryption.context, encryption.bucket_key
            )
        return EncryptionChoice(encryption.mode, customer_key=customer_key)

    def reported_encryption_for_choice(self, choice: EncryptionChoice | None) -> EncryptionChoice | None:
        """Return the encryption that responses report for an object that was written with the requested encryption
        `choice`."""
        if choice is None or choice.mode != "kms":
            return choice
        return EncryptionChoice(
            "kms", self._key_service.arn(key_name(choice.key_id)), choice.context, choice.bucket_key
        )

    def idempotency_digest(self, digest: bytes, key: ObjectKey | None) -> bytes:
        """Return the content digest to use in an idempotency key. It is the same in every attempt.

        Idempotency keys are stored, so the digest is masked if the object's encryption hides digests.
        """
        return self.mask_digest(digest) if key is not None and key.hides_digests else digest

    def mask_digest(self, digest: bytes) -> bytes:
        """Mask a digest with the cluster key, so that nobody without that key can use the result to confirm a guess of
        the content."""
        return self._key_service.sealer.keyed_hash(digest.hex())

    async def _unwrap_and_verify_parts(
        self, version: Version, name: BucketAndKey, customer_key: bytes | None, call: Call
    ) -> ObjectKey | None:
        key = await self._unwrap_object_key(version.encryption, name, customer_key, call, _KEY_REQUIRED_MESSAGE)
        if key is not None:
            key.verify_part_list(version)
        return key

    async def _unwrap_object_key(
        self, encryption: Encryption | None, name: BucketAndKey, customer_key: bytes | None, call: Call, if_missing: str
    ) -> ObjectKey | None:
        if encryption is None or encryption.mode != "customer":
            if customer_key is not None:
                raise Refused("InvalidRequest", _NOT_APPLICABLE_MESSAGE)
            if encryption is None:
                return None
            secret = await self._key_service.unwrap(
                encryption, call, encryption_context_arn(name, bucket_key=encryption.bucket_key)
            )
            return ObjectKey(secret, hides_digests=encryption.mode != "s3")
        if customer_key is None:
            raise Refused("InvalidRequest", if_missing)
        return unwrap_with_customer_key(encryption, customer_key)


def unwrap_with_customer_key(encryption: Encryption, customer_key: bytes) -> ObjectKey:
    """Decrypt an object key with the client's SSE-C key. Raises Refused (WrongCustomerKey) for a wrong key, and Corrupt
    for damaged metadata."""
    try:
        secret = unseal(customer_key, "object key", encryption.key.sealed, _CUSTOMER_BINDING)
    except Corrupt as error:
        if error.code != "WrongKey":
            raise
        raise Refused(
            "WrongCustomerKey", "The object is encrypted with a different key than the one provided."
        ) from None
    return ObjectKey(secret, hides_digests=True)


def encryption_context_arn(name: BucketAndKey, *, bucket_key: bool) -> str:
    """Return the ARN that policies see as `aws:s3:arn` in the encryption context (S3: 'Using SSE-KMS', 'Encryption
    context')."""
    return f"arn:aws:s3:::{name[0] if bucket_key else '/'.join(name)}"
