"""The base classes for an import source that is not an S3 server, and instead handles the import's requests in this
process.

To add a kind of source, subclass `DirectClient`, and return the subclass from a `SourceStore`.
"""

from abc import abstractmethod
from collections.abc import Iterable, Iterator, Mapping, Sequence
from http.client import HTTPMessage
from typing import Any

from api.client.s3 import S3Client
from api.migration.importing.listing import DirectLister, SmallLocalContent, Version
from cluster.errors import Refused
from trilith._client.http import Response
from trilith._client.settings import ConnectionSettings

VERIFIED_HEADER = "x-trilith-verified"
"""The response header with which a `DirectClient` states that it verifies the content itself, for example by a cipher's
authentication tags."""

VERIFIED_BY_SHARDS = "by shards"
"""The value of the `VERIFIED_HEADER` header if each erasure-coded shard of a MinIO object matches its hash, but nothing
proves that the shards belong together. The import's report counts such copies."""


class DirectClient(S3Client, DirectLister):
    """An in-process source that handles the S3 requests of one import thread. For example,
    `api.migration.minio.drives.client` serves them from the files of a stopped MinIO."""

    is_minio = False
    """Whether the source interprets object keys and policies as MinIO does."""

    def __init__(self) -> None:
        super().__init__(ConnectionSettings("", "", ""))

    @abstractmethod
    def call(self, method: str, path: str, **options: Any) -> Response:
        """Handle a GET or HEAD of an object or bucket setting, as an S3 server would.

        Raises the error from `make_s3_error` in place of an S3 error response, and Corrupt if the data is damaged.
        """

    @abstractmethod
    def prefetch_small_contents(self, plains: Sequence[SmallLocalContent], /) -> None:
        """Prepare for the calls of `read_small_content` with these contents."""

    @abstractmethod
    def read_small_content(self, plain: SmallLocalContent) -> bytes:
        """Return the content of a small version, given the file locations from its listing entry. Raises OSError if its
        files cannot be read."""

    def allows_every_origin(self) -> bool:
        """Return whether the source allows CORS requests from every origin, even without a CORS rule."""
        return False

    def try_other_shards(self, _bucket: str, _version: Version, /) -> bool:
        """Switch to other shards for a version whose content did not match its ETag. Return False if no alternative is
        left."""
        return False


class DirectResponse(Response):
    """A successful response of a `DirectClient`. Header values are Latin-1, as in `http.client`."""

    def __init__(self, headers: Mapping[str, str], pieces: Iterable[bytes] = ()) -> None:
        self._key = None
        self.status = 200
        self.headers = HTTPMessage()
        for name, value in headers.items():
            self.headers.set_raw(name, value)
        self._pieces = filter(None, pieces)

    def iter_pieces(self, piece_bytes: int = 0) -> Iterator[bytes]:
        return self._pieces


def make_s3_error(status: int, code: str) -> Refused:
    """Return the exception that represents an S3 error response from the source."""
    return Refused(code, code, detail={"status": str(status), "store": "source"})
