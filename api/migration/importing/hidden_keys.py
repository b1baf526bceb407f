"""Finds the keys that MinIO leaves out of its listings.

While `a` exists, even as a delete marker, MinIO serves `a/b` but lists it only for a prefix that reaches into the name
`b`. MinIO's usage counts are hours old, and name no keys. But its call `inspect-data`, which is behind `mc support
inspect`, returns the files that match a pattern as an encrypted zip archive, and each key has a file `KEY/xl.meta`.
Only the names in that archive are read.
"""

import io
import re
import zipfile
from collections import deque
from collections.abc import Iterator

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from api.client.http import Response
from api.client.s3 import S3Client
from cluster.errors import Corrupt
from cluster.limits import KIB

KEYS_PER_CALL_MAX = 5000
"""MinIO keeps the names of all matching files in its memory, so one call covers this many listed keys at most."""

KEY_FILE = "xl.meta"

_FORMAT_FILE = ".minio.sys/format.json"
_SEALED_BYTES = 16 * KIB + 16
_PIECES_MAX = 2048
"""The names are at the end of an archive. 32 MiB have room for the keys of one call on 16 drives."""


def stored_keys(client: S3Client, bucket: str, prefix: str) -> set[str]:
    """The keys on MinIO's drives that begin with `prefix`, and perhaps others. Raises Corrupt (BadAnswer) and the
    errors of MinIO."""
    pattern = re.sub(r"[][*\\.\s]", "?", prefix) + f"*/**/{KEY_FILE}"
    response = client.call("GET", "/minio/admin/v3/inspect-data", query={"volume": bucket, "file": pattern})
    try:
        with zipfile.ZipFile(io.BytesIO(_end_of_archive(response)), metadata_encoding="utf-8") as archive:
            names = archive.namelist()
    except (InvalidTag, ValueError, NotImplementedError, zipfile.BadZipFile) as error:
        client.close()
        raise Corrupt("BadAnswer", f"the answer to inspect-data cannot be read: {error!r}") from error
    folders = [f"{name.removesuffix(_FORMAT_FILE)}{bucket}/" for name in names if name.endswith(_FORMAT_FILE)]
    return {
        re.sub(r"__XLDIR__\Z", "/", name[len(folder) :].removesuffix(f"/{KEY_FILE}"))
        for folder in folders
        for name in names
        if name.startswith(folder) and name.endswith(f"/{KEY_FILE}")
    }


def _end_of_archive(response: Response) -> bytes:
    """The body has the byte 1, a key, and sealed pieces as in `api.operator.minio.admin.encryption`, with a nonce of
    zeros."""
    cipher = AESGCM(response.beginning(33)[1:])
    tag = cipher.encrypt(bytes(12), b"", None)
    pieces = deque(enumerate(_sealed_pieces(response), 1), _PIECES_MAX)
    plain = io.BytesIO()
    while pieces:
        number, piece = pieces.popleft()
        flag = b"\0" if pieces else b"\x80"
        plain.write(cipher.decrypt(bytes(8) + number.to_bytes(4, "little"), piece, flag + tag))
    return plain.getvalue()


def _sealed_pieces(response: Response) -> Iterator[bytes]:
    """A body that breaks lacks its last piece, which the cipher detects."""
    while piece := response.beginning(_SEALED_BYTES):
        yield piece
