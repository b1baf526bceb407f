"""Uploads that are ready to be completed."""

from metaraft.protocol.commands.uploads import CompleteUpload, CreateUpload, PutPart
from tests.metaraft.metadata import acks, put_chunks

DISKS = acks(1, 2, 3)


def staged(meta, key):
    upload_id = meta.do(CreateUpload("b", key, b"nonce123", "t/p")).upload.upload_id
    part = put_chunks(key, "xz", DISKS)
    meta.do(PutPart("b", 1, key, upload_id, 1, "e", part.body.parts[0], part.chunks))
    return CompleteUpload("b", key, upload_id, 1, (1,), "e-1")
