"""Finds the foreign versions, headers and tags that the export of a key would destroy or hide.

A version that is sent on top of a foreign one makes that one noncurrent, so that a lifecycle rule can delete it. A
version that is sent below it is not served. So the export leaves such a key alone, unless the owner names the bucket.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import parse_qsl

from api.client.s3 import S3Client, s3_path
from api.core.encryption.headers import SSE
from api.migration.exporting.difference import KeyDifference, Placement, has_same_id_and_date
from api.migration.exporting.options import Consent
from api.migration.exporting.provenance import Provenance, tags_record_id
from api.migration.importing.listing import NULL, Version, Versions
from api.migration.importing.metadata import fetch_tags
from api.protocols.s3.formats.headers import CONTENT_HEADERS, METADATA, REDIRECT
from api.steward.replication.comparison import normalize_header_value
from cluster.errors import Refused

type Tags = set[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class VersionReader:
    """Reads the headers and tags of a bucket's versions in both stores. `placement` applies to the target."""

    source: S3Client
    target: S3Client
    bucket: str
    placement: Placement

    def has_same_metadata(self, version: Version, copy: Version, *, needs_encryption: bool) -> bool:
        """Return whether a copy has the headers of `version`, and no tag that `version` lacks. With
        `needs_encryption`, the copy of an encrypted version must also be encrypted."""
        shown = []
        try:
            for client, one in ((self.source, version), (self.target, copy)):
                found = client.call_for_headers("HEAD", s3_path(self.bucket, one.key), query=self._select(client, one))
                shown.append({name.lower(): normalize_header_value(value) for name, value in found.items()})
            ours, theirs = shown
            if (tags := self.read_tags(self.target, copy)) and not tags <= self.read_tags(self.source, version):
                return False
        except Refused:
            return False
        names = {"content-type", *CONTENT_HEADERS, REDIRECT}
        names.update(one for one in ours | theirs if one.startswith(METADATA))
        lacks_encryption = needs_encryption and SSE in ours and SSE not in theirs
        return all(ours.get(name) == theirs.get(name) for name in names) and not lacks_encryption

    def read_tags(self, client: S3Client, version: Version) -> Tags:
        """Return the tags of a version in one of the stores. Raises the errors of that store."""
        if version.tags is not None:
            return parse_tags(version.tags)
        path, which = s3_path(self.bucket, version.key), self._select(client, version)
        has_tags = client.call_for_headers("HEAD", path, query=which).get("x-amz-tagging-count", "0") != "0"
        return {*fetch_tags(client, path, which).items()} if has_tags else set()

    def _select(self, client: S3Client, version: Version) -> dict[str, str]:
        is_current = client is self.target and self.placement != "versions" and version.version_id == NULL
        return {} if is_current else {"versionId": version.version_id}


@dataclass(frozen=True, slots=True)
class ConflictFinder:
    """Decides whether a key at the target may be changed. `copied` contains the key's entries in the export's
    record."""

    reader: VersionReader
    consent: Consent
    provenance: Provenance
    copied: Mapping[str, str]

    def why_key_stays(self, difference: KeyDifference, target: Versions) -> str:
        """Return why no version of a key may be sent or removed, or an empty string. `target` has the key's versions at
        the target. A key without missing versions has a conflict only if the target serves a foreign version."""
        if difference.missing:
            others = difference.surplus
        else:
            others = tuple(one for one in target[-1:] if difference.pairs and one in difference.surplus)
        if self.consent.covers_foreign and not self.consent.registered_as:
            return ""
        if any(not self._had(one) for one in others):
            return f"the target has another version of this key: {self.consent.why_not_replace(is_own=False)}"
        if not difference.replaced:
            return ""
        what = self.describe_foreign_replaced(difference)
        why = self.consent.why_not_replace(is_own=not what)
        return why and f"the target has {what or 'a different object'} under this key: {why}"

    def describe_foreign_replaced(self, difference: KeyDifference) -> str:
        """Describe what is foreign about the version that sending would overwrite, or return an empty string. Only the
        id `null` can belong to unrelated versions in both stores."""
        if (copy := difference.replaced.get(NULL)) is None:
            return ""
        version = next(one for one, identity in difference.missing.items() if identity.version_id == NULL)
        is_same = (version.marker, version.etag, version.size) == (copy.marker, copy.etag, copy.size)
        if self._had(copy) or (is_same and has_same_id_and_date(version, copy)):
            recorded = self.copied.get(tags_record_id(copy))
            try:
                tags = set() if recorded is None or copy.marker else self.reader.read_tags(self.reader.target, copy)
            except Refused:
                return "an object whose tags cannot be read"
            if (added := tags - parse_tags(recorded or "")) and not version.marker:
                added -= self.reader.read_tags(self.reader.source, version)
            return "an object with an added tag" if added else ""
        if not is_same:
            return "a different object"
        if copy.marker or self.reader.has_same_metadata(version, copy, needs_encryption=False):
            return ""
        return "an object with the same bytes but other headers or tags"

    def why_tags_stay(self, copy: Version, current: Tags, wanted: Tags) -> str:
        """Return why the `current` tags of a copy must not be replaced by the `wanted` tags, or an empty string.

        An import or a takeover does not record the tags that it has copied. Removing those therefore needs `--delete`.
        """
        recorded = self.copied.get(tags_record_id(copy))
        if not (lost := current - wanted - parse_tags(recorded or "")):
            return ""
        is_own = recorded is None and self.provenance.has_imported(self.consent.bucket, copy)
        why = self.consent.why_not_remove(is_own=is_own)
        return why and f"only the target has the tag {'='.join(min(lost))!r}: {why}"

    def _had(self, copy: Version) -> bool:
        return self.provenance.had_version(self.consent.bucket, copy, self.copied)


def parse_tags(text: str) -> Tags:
    """Parse tags in the format of a listing, or of the header `x-amz-tagging`."""
    return {*parse_qsl(text, keep_blank_values=True)}
