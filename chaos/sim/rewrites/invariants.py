"""Invariants of rewrites, which change how an object version is stored.

* A rewrite command changes no usage, quota or change feed. In a version, it changes only the body and the encryption.
* A version decrypts to the same content after its body is swapped as before.
* No disk deletes a replica or fragment that the metadata references on that disk.
* After all faults have stopped, every version reaches its target format, each replica and fragment is on a disk of its
  storage class, all reference counts are exact, and nothing else remains.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from api.core.encryption.cipher import ObjectKey
from api.core.encryption.decryption import inline_body_plaintext
from chaos.sim.chunks.daemon import Disk
from chaos.sim.chunks.metadata import SimulatedMetadata
from chaos.sim.chunks.world import World
from chaos.sim.rewrites.content import Ciphertexts
from cluster.errors import Corrupt
from metaraft.check.references import find_wrong_counters
from metaraft.protocol.check import WrongCounters
from metaraft.protocol.commands import AnyCommand
from metaraft.protocol.commands.rewrites import Rewrite, StagePart
from metaraft.protocol.model import AssembledBody, Inline, Part, Parts, Version, parse_scheme
from metaraft.protocol.results import Failed, Result
from metaraft.protocol.rewrites import part_sizes, target_storage_format
from metaraft.protocol.zones import Zones
from metaraft.rows.lookups import (
    all_disks,
    decode_bucket,
    decode_chunk,
    decode_version,
    find_part,
    rows_with_prefix,
    schemes_with_chunk_rows,
)
from metaraft.rows.schema import (
    CHUNK_ID_BYTES,
    SCHEME_BYTES,
    VERSION_HEAD_BYTES,
    Kind,
    chunk_key,
    kind_prefix,
    space_key,
    version_key,
)

_VERSION_ROW_KINDS = (Kind.VERSION, Kind.PAST)
_UNTOUCHED_ROW_KINDS = (Kind.BUCKET_USAGE, Kind.OWNER_USAGE, Kind.QUOTA, Kind.FEED)
_UNFINISHED_ROW_KINDS = (Kind.REWRITE, Kind.CONVERSION, Kind.TRASH, Kind.ZERO, Kind.UPLOAD)


class RewriteCheckingMetadata(SimulatedMetadata):
    """The simulated metadata, extended to check the invariants after each rewrite command."""

    def __init__(self, world: World, ciphertexts: Ciphertexts, disks: Sequence[Disk]) -> None:
        super().__init__(world, lambda _keys, _command: None)
        self._ciphertexts = ciphertexts
        self._disks = disks

    def apply(self, command: AnyCommand, envelope: bytes) -> Result:
        """Apply one command. For a rewrite command, check that it changes only how the version is stored."""
        if not isinstance(command, StagePart | Rewrite):
            return super().apply(command, envelope)
        others, before = [*self._rows_of_kinds(*_UNTOUCHED_ROW_KINDS)], dict(self._rows_of_kinds(*_VERSION_ROW_KINDS))
        ending = version_key(b"", command.revision)
        meant = {
            key: self._version_data_to_preserve(decode_version(row))
            for key, row in before.items()
            if key.endswith(ending)
        }
        result = super().apply(command, envelope)
        outcome = f"refused with {result.code}" if isinstance(result, Failed) else "applied"
        self._world.counts[f"{type(command).__name__} {outcome}"] += 1
        if others != [*self._rows_of_kinds(*_UNTOUCHED_ROW_KINDS)]:
            self._world.fail("unchanged", f"the rewrite command {command} changed a usage count, a quota or a feed")
        for key, row in self._rows_of_kinds(*_VERSION_ROW_KINDS):
            if row != before[key] and (meaning := self._version_data_to_preserve(decode_version(row))) != meant.get(
                key
            ):
                self._world.fail(
                    "unchanged",
                    f"a rewrite changed the metadata or content of a version from {meant.get(key)} to {meaning}",
                )
        return result

    def on_file_deleted(self, disk: Disk, file_id: bytes) -> None:
        """Check that a replica or fragment that a daemon has just deleted is not referenced on that disk by the
        metadata."""
        self._world.counts["deleted files"] += 1
        for scheme in schemes_with_chunk_rows(self.rows, 1):
            row = self.rows.get(chunk_key(1, scheme, file_id))
            if row is not None and (chunk := decode_chunk(row)).count and disk.disk_id in chunk.holders:
                self._world.fail(
                    "dangling reference",
                    f"file {file_id.hex()[:8]} was deleted from a disk on which the metadata still references it: "
                    f"{chunk}",
                )

    def why_not_in_final_state(self) -> str | None:
        """Describe a difference from the expected final state, or return None if the cluster has settled."""
        for key, _ in self._rows_of_kinds(*_UNFINISHED_ROW_KINDS):
            return f"the metadata still has {Kind(key[0]).name} rows"
        needed = set()
        for key, row in self._rows_of_kinds(*_VERSION_ROW_KINDS):
            version, bucket = decode_version(row), self.rows.get(kind_prefix(Kind.BUCKET) + key[1:VERSION_HEAD_BYTES])
            assert bucket is not None, "the bucket must exist, because the workload never deletes buckets"
            goal, parts = target_storage_format(decode_bucket(bucket), version), self._parts(version)
            if goal.needs_new_chunks or any(map(goal.needs_rewrite, parts)):
                return f"the version with revision {version.revision} has not been rewritten to {goal}"
            if isinstance(version.body, AssembledBody):
                needed |= {version.body.upload_id + number.to_bytes(2) for number, _ in version.body.parts}
        if leaked := {key[len(space_key(1)) :] for key, _ in self._rows_of_kinds(Kind.PART)} - needed:
            return f"{len(leaked)} parts belong to no version"
        zones = Zones.from_disks(all_disks(self.rows))
        for key, row in self._rows_of_kinds(Kind.CHUNK):
            scheme = parse_scheme(key[-CHUNK_ID_BYTES - SCHEME_BYTES : -CHUNK_ID_BYTES])
            if not zones.pool_disk_ids(scheme.pool) >= set(decode_chunk(row).holders):
                return f"a file with scheme {scheme} is on a disk of another storage class"
        named = {key[-CHUNK_ID_BYTES:] for key, _ in self._rows_of_kinds(Kind.CHUNK)}
        files = sum(len(disk.replicas.keys() - named) for disk in self._disks)
        return f"the disks have {files} files that the metadata does not list" if files else None

    def check_reference_counts(self) -> None:
        """Verify all reference counts, and check that every version can be decrypted."""
        if (wrong := find_wrong_counters(self.rows)) != WrongCounters():
            self._world.fail("reference counts", str(wrong))
        for _, row in self._rows_of_kinds(*_VERSION_ROW_KINDS):
            self._version_data_to_preserve(decode_version(row))

    def _version_data_to_preserve(self, version: Version) -> tuple[Version, object]:
        """Return what a rewrite must preserve: the version without its body and encryption, and its decrypted
        content."""
        try:
            content = self._decrypted_content(version)
        except Corrupt as error:
            self._world.fail("content", f"the version with revision {version.revision} cannot be read: {error.message}")
            content = None
        return replace(version, body=Inline(b""), encryption=None), content

    def _decrypted_content(self, version: Version) -> object:
        key = None if version.encryption is None else ObjectKey(version.encryption.key.sealed)
        if key is not None:
            key.verify_part_list(version)
        if isinstance(version.body, Inline):
            return inline_body_plaintext(version, version.body, key)
        content = []
        for (number, size), part in zip(part_sizes(version.body), self._parts(version), strict=True):
            secret = b"" if key is None else key.decrypt_part_secret(number, size, part.chunks, part.seal).key.secret
            origins = (self._ciphertexts.get(ref.chunk_id, (ref.chunk_id, b"")) for ref in part.chunks)
            ids = [plain if used == secret else b"" for plain, used in origins]
            content.append((number, size, part.md5, ids))
        return content

    def _parts(self, version: Version) -> list[Part]:
        body = version.body
        if not isinstance(body, AssembledBody):
            return [*body.parts] if isinstance(body, Parts) else []
        parts = [part for number, _ in body.parts if (part := find_part(self.rows, 1, body.upload_id, number))]
        if len(parts) < len(body.parts):
            raise Corrupt("NoSuchPart", "a part of the version is missing")
        return parts

    def _rows_of_kinds(self, *kinds: Kind) -> Iterator[tuple[bytes, bytes]]:
        for kind in kinds:
            yield from rows_with_prefix(self.rows, space_key(1, kind))
