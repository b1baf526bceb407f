"""Sends one version to another store. The import engine's `Transfer` class copies and verifies the bytes."""

from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from email.message import Message
from typing import override
from urllib.parse import unquote

from api.client.s3_writes import complete_upload, part_element
from api.core.encryption.headers import SSE
from api.migration.exporting.difference import Placement
from api.migration.exporting.encryption import TargetEncryption
from api.migration.exporting.features import TargetFeatures
from api.migration.exporting.stores import TargetKind, reword_message_for_export
from api.migration.importing.alignment import copy_record_id
from api.migration.importing.checksums import CHECKSUM_MODE_HEADER
from api.migration.importing.listing import NULL
from api.migration.importing.metadata import build_copy_headers
from api.migration.importing.transfer import CopyResult, Transfer, md5_of_body
from api.protocols.s3.formats.headers import REDIRECT
from api.protocols.s3.formats.locks import HOLD, MODE
from api.protocols.s3.protocol import xml
from api.protocols.s3.protocol.checksums import HEADERS
from api.runtime.http.storage_classes import STORAGE_CLASS
from api.steward.replication.comparison import normalize_header_value
from cluster.errors import Corrupt, Refused
from trilith._client.http import Response, http_status_of

_TAG_COUNT = "x-amz-tagging-count"


@dataclass
class ExportTransfer(Transfer):
    """Sends one version to the target, and reads the copy's headers back, because a store may silently drop some
    headers.

    `condition` contains the headers that set the copy's id and date. `copy_id` is the copy's version id, or empty if
    the target assigns the id. `target_has_lock` means that the target's bucket has object lock.
    """

    _: KW_ONLY
    kind: TargetKind
    placement: Placement
    features: TargetFeatures
    encryption: TargetEncryption
    copy_id: str
    target_has_lock: bool

    @override
    def run(self) -> CopyResult:
        """Send the version, and check its copy with a HEAD request.

        Raises Corrupt (BadCopy) if the copy has a different size or is not encrypted, and the errors of `Transfer.run`
        and `TargetEncryption.choose_encryption_headers`.
        """
        self._sent_headers: dict[str, str] = {}
        self._lost_features: list[str] = []
        try:
            copied = super().run()
        except Refused as error:
            is_of_target = (error.detail or {}).get("store") == "target" and http_status_of(error) in ("400", "501")
            if not (is_of_target and self._checksum):
                raise
            self._drops_checksum = True  # retry without the checksum, whose algorithm the target may not support
            copied = super().run()
        if self.version.marker:
            return CopyResult(copy_record_id(self.copy_id, "")) if self.copy_id else copied
        version_id = self.copy_id or copied.record_id.partition(" ")[0]
        which = {"versionId": version_id} if self.placement != "replace" else {}
        shown = self.stores.target.call_for_headers("HEAD", self._path, query=which, headers=CHECKSUM_MODE_HEADER)
        if shown.get("content-length") != str(self.version.size) or (SSE in self._sent_headers and SSE not in shown):
            raise Corrupt(
                "BadCopy", "the target accepted the object, but reports a different size or encryption for it"
            )
        etag = shown.get("etag", "").strip('"')
        lost = [
            *self._lost_features,
            *self._describe_dropped_headers(shown),
            *(["the ETags of objects"] if etag != self.version.etag else []),
        ]
        # A store without versioning may return a version id, although its listing has none.
        version_id = shown.get("x-amz-version-id", version_id) if which else NULL
        return CopyResult(copy_record_id(version_id, etag), lost)

    @property
    def sent_tags(self) -> str:
        """The tags that `run` has sent, in the format of the header `x-amz-tagging`."""
        return self._sent_headers.get("x-amz-tagging", "")

    def _describe_dropped_headers(self, copy_headers: Message) -> list[str]:
        sent = {
            name.removeprefix("quoted:"): unquote(value) for name, value in self._sent_headers.items() if ":" in name
        }
        sent |= {name: self._sent_headers[name] for name in (MODE, STORAGE_CLASS) if name in self._sent_headers}
        sent |= {HOLD: "ON"} if self._sent_headers.get(HOLD) == "ON" else {}
        names = [
            name
            for name, value in sent.items()
            if normalize_header_value(value) != normalize_header_value(copy_headers.get(name, ""))
        ]
        names += (
            ["x-amz-tagging"]
            if "x-amz-tagging" in self._sent_headers and copy_headers.get(_TAG_COUNT, "0") == "0"
            else []
        )
        if self._checksum and self._had_checksum:
            names += (name for name in self._checksum.header if name not in copy_headers)
        return [f"the header {name}, which the target has not kept" for name in names]

    @override
    def _build_copy_headers(self, response: Response) -> tuple[dict[str, str], list[str]]:
        """Return the headers for the copy, and remember which features the copy lacks. Unlike an import, an export
        never drops the encryption because a request was refused."""
        headers, lost = build_copy_headers(
            response, self.stores.extra, self._path, self._version_query, has_acls=self.has_acls, has_lock=self.has_lock
        )
        encryption, lacking = self.encryption.choose_encryption_headers(self.stores.target, headers)
        headers = {name: value for name, value in headers.items() if not name.startswith(SSE)} | encryption
        if self.has_lock and response.headers.get(HOLD) == "OFF":
            headers[HOLD] = "OFF"
        if self._drops_storage_class and STORAGE_CLASS in headers:
            del headers[STORAGE_CLASS]
            lacking.append("storage classes that the target does not have")
        if "x-amz-tagging" in headers and self.features.why_no_tags(self.stores.target):
            del headers["x-amz-tagging"]  # the final comparison counts the lost tags
        if f"quoted:{REDIRECT}" in headers and self.features.why_no_redirects(self.stores.target):
            del headers[f"quoted:{REDIRECT}"]
            lacking.append(f"the header {REDIRECT}, which the target does not accept")
        if self._checksum is None and self._had_checksum:
            lacking.append("checksums that the target does not accept")
        self._sent_headers, self._lost_features = headers, [*map(reword_message_for_export, lost), *lacking]
        return headers | self._commit_headers, []

    @override
    def _read_checksum(self, headers: Message, *, in_parts: bool) -> None:
        super()._read_checksum(headers, in_parts=in_parts)
        # This cluster adds a CRC64NVME to an object that was uploaded without a checksum. So only a different algorithm
        # proves that the client sent a checksum, which the target is then expected to keep.
        self._had_checksum = self._has_checksum and HEADERS["CRC64NVME"] not in headers
        if in_parts and self.kind != "trilith" and not self._had_checksum:
            self._checksum = None

    def _part_checksum(self, number: str) -> dict[str, str]:
        """Return the checksum header for a part. A Trilith target needs no such header, because it computes the
        checksum itself."""
        if self._checksum is None or self.kind == "trilith":
            return {}
        name, query = HEADERS[self._checksum.algorithm], self._version_query | {"partNumber": number}
        shown = self.stores.extra.call_for_headers("HEAD", self._path, query=query, headers=CHECKSUM_MODE_HEADER)
        return {name: shown[name]} if name in shown else {}

    @override
    def _put_body(
        self,
        query: dict[str, str],
        headers: dict[str, str],
        first: Response,
        again: Callable[[], Response],
        expected: str | None,
    ) -> Response:
        checksum = self._part_checksum(query["partNumber"]) if query else {}
        if expected is None and self.target_has_lock and self.kind == "plain" and not checksum:
            # Amazon S3 requires a checksum with each part of a locked object, so read the part twice.
            expected, first = md5_of_body(first), again()
        return super()._put_body(query, headers | checksum, first, again, expected)

    @override
    def _complete_upload(self, upload: str, etags: list[str], etag: str) -> Response:
        """Complete the multipart upload without checking its ETag. The target may assign an ETag that is not derived
        from the parts, and `run` reads that ETag back."""
        name = f"Checksum{self._checksum.algorithm}" if self._checksum else ""
        parts = []
        for number, part in enumerate(etags, 1):
            checksums = (xml.element(name, value) for value in self._part_checksum(str(number)).values())
            parts.append(part_element(number, part, "".join(checksums)))
        whole = self._checksum.header if self._checksum and not self._checksum.is_composite else {}
        return complete_upload(self.stores.target, self._path, upload, parts, self._commit_headers | whole)[0]
