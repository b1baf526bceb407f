"""The base of a source that is no S3 server, and answers the import's requests in this process.

A new kind of source is a subclass of `DirectClient`, which a `SourceStore` then connects to.
"""

from abc import abstractmethod
from collections.abc import Iterable, Iterator, Mapping
from http.client import HTTPMessage
from typing import Any

from api.client.endpoint import Access
from api.client.http import Response
from api.client.s3 import S3Client
from api.migration.importing.listing import ListsItself, Plain, Version
from cluster.errors import Refused

VERIFIED = "x-trilith-verified"
"""The header of an `Answer` whose pieces the source verifies itself, for example by the tags of a cipher."""

BY_SHARDS = "by shards"
"""The value of `VERIFIED` if each shard matches its hash, but nothing proves that the shards belong together. The
report counts such copies."""


class DirectClient(S3Client, ListsItself):
    """Answers the requests of one thread. `api.migration.minio.drives.client` does that from the files of a stopped
    MinIO."""

    is_minio = False
    """Whether its keys and policies have MinIO's meaning."""

    def __init__(self) -> None:
        super().__init__(Access("", "", ""))

    @abstractmethod
    def call(self, method: str, path: str, **options: Any) -> Response:
        """Answer a GET or HEAD of an object or a setting as S3 does. Raises a `refused_answer`, or Corrupt."""

    @abstractmethod
    def read_plain(self, plain: Plain) -> bytes:
        """The content of a version that this source has listed as `plain`. Raises OSError."""

    def allows_every_origin(self) -> bool:
        """Whether browsers of every origin may read the source, also without a CORS rule."""
        return False

    def read_differently(self, _bucket: str, _version: Version, /) -> bool:
        """Choose other shards for a version whose bytes did not match its ETag. False if no choice is left."""
        return False


class Answer(Response):
    """A successful response of a `DirectClient`. Header values are Latin-1, as `http.client` returns them."""

    def __init__(self, headers: Mapping[str, str], pieces: Iterable[bytes] = ()) -> None:
        self._key = None
        self.status = 200
        self.headers = HTTPMessage()
        for name, value in headers.items():
            self.headers.set_raw(name, value)
        self._pieces = filter(None, pieces)

    def pieces(self) -> Iterator[bytes]:
        return self._pieces


def refused_answer(status: int, code: str) -> Refused:
    """The error for an error response of S3."""
    return Refused(code, code, detail={"status": str(status), "store": "source"})
