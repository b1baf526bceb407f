"""Finds the keys that MinIO omits from its listings.

While the key `a` exists, even as a delete marker, MinIO serves `a/b`, but lists it only for a prefix that extends into
the name `b`. MinIO's usage statistics do not help, because they are hours old and contain no keys.

However, MinIO's admin call `inspect-data` (used by `mc support inspect`) returns the files that match a pattern as an
encrypted zip archive, and each key has a file `KEY/xl.meta`. This module reads only the file names in that archive.
"""

import io
import re
import zipfile
from collections import deque
from collections.abc import Iterator

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from api.client.s3 import S3Client
from cluster.errors import Corrupt
from cluster.limits import KIB
from trilith._client.http import Response

KEYS_PER_CALL_MAX = 5000
"""The maximum number of listed keys that one `inspect-data` call covers. MinIO keeps the names of all matching files in
memory."""

KEY_FILE = "xl.meta"

_FORMAT_FILE = ".minio.sys/format.json"
_SEALED_BYTES = 16 * KIB + 16
_PIECES_MAX = 2048
"""How many encrypted pieces to keep from the end of the zip archive that MinIO's `inspect-data` call returns, where the
file names are. These 32 MiB are enough for the keys of one call on 16 drives."""


def fetch_keys_on_drives(client: S3Client, bucket: str, prefix: str) -> set[str]:
    """Return the keys on MinIO's drives that begin with `prefix`. The result may also include other keys.

    Raises Corrupt (BadAnswer) if the response cannot be decoded, and the errors of MinIO.
    """
    pattern = re.sub(r"[][*\\.\s]", "?", prefix) + f"*/**/{KEY_FILE}"
    response = client.call("GET", "/minio/admin/v3/inspect-data", query={"volume": bucket, "file": pattern})
    try:
        with zipfile.ZipFile(io.BytesIO(_decrypt_archive_tail(response)), metadata_encoding="utf-8") as archive:
            names = archive.namelist()
    except (InvalidTag, ValueError, NotImplementedError, zipfile.BadZipFile) as error:
        client.close()
        raise Corrupt(
            "BadAnswer", f"MinIO's response to the admin call inspect-data cannot be decoded: {error!r}"
        ) from error
    folders = [f"{name.removesuffix(_FORMAT_FILE)}{bucket}/" for name in names if name.endswith(_FORMAT_FILE)]
    return {
        re.sub(r"__XLDIR__\Z", "/", name[len(folder) :].removesuffix(f"/{KEY_FILE}"))
        for folder in folders
        for name in names
        if name.startswith(folder) and name.endswith(f"/{KEY_FILE}")
    }


def _decrypt_archive_tail(response: Response) -> bytes:
    """Decrypt and return the last part of the zip archive in an `inspect-data` response.

    The body consists of the byte 1, a key, and encrypted pieces in the format of `api.operator.minio.admin.encryption`,
    with a nonce of zeros.
    """
    cipher = AESGCM(response.read_start_of_body(33)[1:])
    tag = cipher.encrypt(bytes(12), b"", None)
    pieces = deque(enumerate(_read_encrypted_pieces(response), 1), _PIECES_MAX)
    plain = io.BytesIO()
    while pieces:
        number, piece = pieces.popleft()
        flag = b"\0" if pieces else b"\x80"
        plain.write(cipher.decrypt(bytes(8) + number.to_bytes(4, "little"), piece, flag + tag))
    return plain.getvalue()


def _read_encrypted_pieces(response: Response) -> Iterator[bytes]:
    """Yield the encrypted pieces of a response body. A truncated body lacks its final piece, which decryption
    detects."""
    while piece := response.read_start_of_body(_SEALED_BYTES):
        yield piece
