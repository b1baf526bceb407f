"""Reads an encrypted object by docs/internals/formats.md alone. It uses no code of Trilith."""

import hmac
import struct

import lmdb
from blake3 import blake3
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from msgspec.msgpack import decode

MODES = {"s3": b"SSE-S3", "kms": b"SSE-KMS", "customer": b"SSE-C"}


def field(data):
    return struct.pack(">I", len(data)) + data


def kdf(key, salt, purpose, size):
    return HKDF(SHA256(), size, salt, b"trilith 1 " + purpose).derive(key)


def unseal(key, purpose, sealed, associated):
    derived = kdf(key, sealed[1:33], purpose, 64)
    assert (sealed[0], sealed[33:65]) == (1, derived[32:]), "wrong key"
    return AESGCM(derived[:32]).decrypt(bytes(12), sealed[65:], associated)


def decrypt(encryption, wrapping_key, parts, read_chunk):
    """`parts` has the number, the seal, and the inline bytes or chunk references of each part."""
    mode, (wrapped, _, key_id, _), context, _, list_tag = encryption[:5]
    entries = sorted((name.encode(), value.encode()) for name, value in context.items())
    binding = field(MODES[mode]) + field(key_id.encode()) + struct.pack(">I", len(entries))
    binding += b"".join(field(name) + field(value) for name, value in entries)
    object_key = unseal(wrapping_key, b"object key", wrapped, binding)
    content, listed = b"", struct.pack(">I", len(parts))
    for number, seal, stored in parts:
        if isinstance(stored, bytes):
            ciphertext, where = stored, b"\0" + stored
        else:
            ciphertext = b"".join(read_chunk(chunk)[offset : offset + length] for chunk, offset, length, _ in stored)
            where = b"\1" + b"".join(reference[0] + struct.pack(">QQQ", *reference[1:]) for reference in stored)
        entry = struct.pack(">IQ", number, len(ciphertext))
        assert seal[:4] == entry[:4]
        part_key = unseal(object_key, b"part key", seal[4:], entry + where)[:32]
        content += Cipher(algorithms.AES(part_key), modes.CTR(bytes(16))).decryptor().update(ciphertext)
        listed += entry
    assert hmac.digest(kdf(object_key, bytes(32), b"list", 32), listed, "sha256") == list_tag, "wrong list of parts"
    return content


def stored_replicas(folder, space, chunk_id):
    """The bytes of a chunk's files and records."""
    for file in folder.glob(f"*/space-{space}/{chunk_id.hex()[:2]}/{chunk_id.hex()}"):
        yield file.read_bytes()[8192:]
    for pack in folder.glob("*/packs/*.pack"):
        if rest := pack.read_bytes().partition(b"TRIREC" + struct.pack("<H", space) + chunk_id)[2]:
            size = int.from_bytes(rest[:4], "little")
            yield rest[12 + 32 * -(-size // 65536) :][:size]


def read_object(folder, bucket, key, customer_key=None):
    """The content of the newest version of a key."""
    with lmdb.open(str(folder / "meta-1" / "store"), readonly=True, lock=False) as database, database.begin() as rows:

        def row(start):
            found, value = next(iter(cursor)) if (cursor := rows.cursor()).set_range(start) else (b"", b"")
            assert found.startswith(start), "no such row"
            return decode(value[:-4])

        space, bucket_id = row(b"\x03" + bucket.encode())
        version = row(struct.pack(">BIQ", 0x20, space, bucket_id) + key.encode() + b"\0")
        (kind, *body), encryption = version[5], version[14]
        if kind == "assembled":
            names = [(number, struct.pack(">I16sH", space, body[0], number)) for number, _ in body[1]]
            parts = [(number, row(b"\x24" + name)[8], row(b"\x25" + name)) for number, name in names]
        else:
            pairs = [(body[1], body[0])] if kind == "inline" else [(part[5], part[2]) for part in body[0]]
            parts = [(int.from_bytes(seal[:4]), seal, stored) for seal, stored in pairs]
        _, name, key_id, number = encryption[1]
        if customer_key is None:
            sealed = dict(row(b"\x48" + name.encode() + b"\0")[2])[number]
            cluster_key = AESGCM(bytes.fromhex((folder / "cluster.key").read_text().split()[0]))
            text = cluster_key.decrypt(sealed[5:17], sealed[17:], f"\0named key {key_id} {number}".encode())

    def read_chunk(chunk_id):
        data = next(stored_replicas(folder, space, chunk_id))
        hashes = b"".join(blake3(data[at : at + 65536]).digest() for at in range(0, len(data), 65536))
        named = blake3(struct.pack("<Q", len(data)) + hashes, derive_key_context="trilith 2026 chunk v1")
        assert named.digest() == chunk_id, "corrupt chunk"
        return data

    return decrypt(encryption, customer_key or bytes.fromhex(text.decode()), parts, read_chunk)
