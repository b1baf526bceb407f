"""Corrupts one of MinIO's files at a time, and reads the drives as an import does.

The following count as failures:
* An exception that is not a TrilithError.
* A changed result, if the file is corrupt on only one of several drives.
* Changed content, or a version that disappears without a report, unless no checksum can reveal the corruption.

Corruption that no checksum reveals is called forged. It has a matching checksum, or is in metadata that has no
checksum, so it reaches the parsers.
"""

import contextlib
import hashlib
import resource
import traceback
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

import msgspec
import trio
from xxhash import xxh64_intdigest

from api.client.s3 import s3_path
from api.migration.importing.direct import VERIFIED_HEADER
from api.migration.importing.listing import Version
from api.migration.importing.source_settings import read_settings
from api.migration.minio.drives.client import DriveClient
from api.migration.minio.drives.files import MINIO_SYSTEM_FOLDER
from api.migration.minio.drives.users import plan_users
from api.migration.minio.drives.volume import Volume
from chaos.fuzz.mutations import mutate_bytes
from chaos.fuzz.run import BatchOutcome
from cluster.errors import UNDECODABLE, Corrupt, TrilithError, suppress_refused
from cluster.limits import KIB
from trilith._client.parts import etag_of_parts

_OBJECT_BYTES_MAX = 400 * KIB
_TOKENS = (
    b"\0" * 40,
    b"\xff" * 8,
    b"\xc0",
    b"\xc6\x7f\xff\xff\xff",
    b"\xdd\xff\xff\xff\xff",
    b"\x91" * 5000,
    b"[" * 5000,
    b"/../",
)
_VALUES: tuple[object, ...] = (
    None,
    True,
    -1,
    0,
    1,
    2,
    3,
    17,
    2**31,
    2**63 - 1,
    2**64 - 1,
    0.5,
    "",
    "*",
    b"",
    [],
    [[]],
    {},
    {"a": 1},
)


class CorruptFileCase(NamedTuple):
    """One fuzz input: the path of a file relative to the drives, and its corrupt content by drive number."""

    path: str
    contents: dict[int, bytes]
    is_forged: bool


class DriveFuzzer:
    """Corrupts MinIO's files in `folders`, and restores them after each case.

    It also implements the `ServerMonitor` protocol, because the code under test runs in this process.
    """

    def __init__(self, folders: Sequence[Path], variables: Mapping[str, str], seed: int) -> None:
        self._folders, self._variables, self._seed = folders, variables, seed
        self._subjects = dict(_list_fuzzable_files(Volume(folders, variables), folders[0]))
        self._paths = sorted(self._subjects)
        self._expected = {subject: self._read_drives_like_importer(*subject) for subject in {*self._subjects.values()}}

    def collect_failures(self) -> list[str]:
        """Return an empty list, because `send` already detects every failure of the code under test."""
        return []

    def memory_by_process(self) -> dict[str, int]:
        """Return the peak memory of this process."""
        return {"the fuzzer process": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * KIB}

    async def prepare(self, number: int) -> None:
        """Do nothing, because the fuzz cases for MinIO's files need no preparation."""

    def generate_case(self, number: int) -> CorruptFileCase:
        """Generate a case that corrupts one file in the same way on one drive or on all drives."""
        random = Random(f"{self._seed} {number}")
        path, seed, is_forged = random.choice(self._paths), random.random(), random.random() < 0.5
        holders = [at for at, folder in enumerate(self._folders) if (folder / path).exists()]
        contents = {}
        for at in holders if is_forged or random.random() < 0.5 else [random.choice(holders)]:
            raw = (self._folders[at] / path).read_bytes()
            contents[at] = (
                _corrupt_with_valid_checksum(Random(seed), raw)
                if is_forged
                else mutate_bytes(Random(seed), raw, _TOKENS)
            )
        return CorruptFileCase(
            path, contents, is_forged or (path.startswith(MINIO_SYSTEM_FOLDER) and not path.endswith("xl.meta"))
        )

    async def send(self, cases: Sequence[CorruptFileCase]) -> BatchOutcome:
        """For each fuzz case, write its corrupt file to the drives, and read the object or the settings that the file
        belongs to."""
        sent = BatchOutcome()
        for case in cases:
            await trio.lowlevel.checkpoint()
            try:
                with self._corrupt_files_installed(case):
                    sent.responses[self._check_case(case)] += 1
            except Exception:  # noqa: BLE001 - any exception is a failure to report
                sent.fault = traceback.format_exc()
        return sent

    def simpler_variants(self, case: CorruptFileCase) -> Iterator[CorruptFileCase]:
        """Yield simpler variants of a fuzz case, each of which corrupts the file on one drive fewer."""
        for at in case.contents:
            yield case._replace(contents={other: raw for other, raw in case.contents.items() if other != at})

    def describe_case(self, case: CorruptFileCase) -> str:
        """Describe a case by the file's path and its corrupt contents."""
        return repr(case)

    def _check_case(self, case: CorruptFileCase) -> str:
        subject = self._subjects[case.path]
        if (found := self._read_drives_like_importer(*subject)) == self._expected[subject]:
            return "equal"
        if not case.is_forged:
            assert len(case.contents) > 1 or len(self._folders) == 1, (
                "corruption on a single drive changed the result, although the other drives are intact"
            )
            assert found is None, "the corruption changed the result without being reported"
        return "reported" if found is None else "changed"

    @contextlib.contextmanager
    def _corrupt_files_installed(self, case: CorruptFileCase) -> Iterator[None]:
        with contextlib.ExitStack() as stack:
            for at, raw in case.contents.items():
                file = self._folders[at] / case.path
                stack.callback(file.write_bytes, file.read_bytes())
                file.write_bytes(raw)
            yield

    def _read_drives_like_importer(self, bucket: str, key: str) -> object:
        """Read an object's versions, a bucket's settings, or a part of `.minio.sys`, as an import would.

        Returns None if the reader reports corruption.
        """
        with contextlib.suppress(TrilithError):
            client = DriveClient(volume := Volume(self._folders, self._variables))
            if (bucket, key) == (MINIO_SYSTEM_FOLDER, "users"):
                plan = plan_users(volume, "")
                return None if plan.export.unreadable else plan.export
            if bucket == MINIO_SYSTEM_FOLDER:
                return volume.read_config(), volume.buckets()
            if not key:
                return volume.bucket_settings(bucket), read_settings(client, bucket)
            return [(one.version_id, verified_md5(client, bucket, one)) for one in client.versions(bucket, key)]
        return None


def verified_md5(client: DriveClient, bucket: str, version: Version) -> str | None:
    """Return the MD5 of the content that an import would accept for a version, or None for a delete marker.

    Raises Corrupt if the version is unreadable or its content does not match its ETag.
    """
    if version.damage:
        raise Corrupt("Unreadable", version.damage)
    path, which = s3_path(bucket, version.key), {"versionId": version.version_id}
    while not version.marker:
        queries = [which]
        with suppress_refused("InvalidPartNumber"):
            count = int(client.call("HEAD", path, query=which | {"partNumber": "1"}).headers["x-amz-mp-parts-count"])
            queries = [which | {"partNumber": str(number + 1)} for number in range(count)]
        answers = [client.call("GET", path, query=query) for query in queries]
        bodies = [b"".join(answer.iter_pieces()) for answer in answers]
        md5, *parts = (hashlib.md5(body, usedforsecurity=False).hexdigest() for body in (b"".join(bodies), *bodies))
        if VERIFIED_HEADER in answers[0].headers or version.etag in (md5, etag_of_parts(parts)):
            client.call("GET", path, query=which | {"tagging": ""})
            return md5
        if not client.try_other_shards(bucket, version):
            raise Corrupt("ChecksumMismatch", "the content does not match its ETag")
    return None


def _list_fuzzable_files(volume: Volume, folder: Path) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield each file to fuzz on one drive, with the bucket and key for which `DriveFuzzer._read_drives_like_importer`
    reads that file."""
    resources_by_path = {
        f"{MINIO_SYSTEM_FOLDER}/{name}": (MINIO_SYSTEM_FOLDER, "")
        for name in ("format.json", "pool.bin", "config/config.json")
    }
    resources_by_path[f"{MINIO_SYSTEM_FOLDER}/config/iam"] = MINIO_SYSTEM_FOLDER, "users"
    for bucket in volume.buckets():
        resources_by_path[f"{MINIO_SYSTEM_FOLDER}/buckets/{bucket}/.metadata.bin"] = bucket, ""
        for name, versions, _ in volume.drives.walk_keys(bucket):
            if sum(part.stored_bytes for one in versions for part in one.parts) <= _OBJECT_BYTES_MAX:
                paths = [f"{bucket}/{name}/xl.meta", f"{MINIO_SYSTEM_FOLDER}/buckets/{bucket}/{name}/fs.json"]
                paths += [shard.path for one in versions if "etag" in one.metadata for shard in one.shards]
                resources_by_path |= dict.fromkeys(paths, (bucket, name))
    for relative_path, subject in resources_by_path.items():
        for file in filter(Path.is_file, [folder / relative_path, *(folder / relative_path).rglob("*")]):
            yield str(file.relative_to(folder)), subject


def unpack_xl_meta(raw: bytes) -> tuple[list[Any], bytes]:
    """Decode a MinIO `xl.meta` file with up to 127 versions.

    Returns a list with its three leading numbers followed by the header and body of each version, and the inline data.
    """
    end = 13 + int.from_bytes(raw[9:13])
    items = msgspec.msgpack.decode(b"\xdc" + (3 + 2 * raw[15]).to_bytes(2) + raw[13:end])
    return [*items[:3], *map(msgspec.msgpack.decode, items[3:])], raw[end + 5 :]


def pack_xl_meta(items: list[Any], inline: bytes) -> bytes:
    """Encode a MinIO `xl.meta` file with a valid checksum. This is the inverse of `unpack_xl_meta`."""
    encode = msgspec.msgpack.encode
    raw = b"".join(map(encode, [*items[:3], *map(encode, items[3:])]))
    return b"XL2 \1\0\3\0\xc6" + len(raw).to_bytes(4) + raw + b"\xce" + xxh64_intdigest(raw).to_bytes(8)[4:] + inline


def _corrupt_with_valid_checksum(random: Random, raw: bytes) -> bytes:
    with contextlib.suppress(*UNDECODABLE):
        if raw.startswith(b"XL2 \1\0\3\0"):
            items, inline = unpack_xl_meta(raw)
            at = random.choice([*range(3), *[*range(4, len(items), 2)] * 30])
            return pack_xl_meta([*items[:at], _mutate_value(random, items[at]), *items[at + 1 :]], inline)
        if raw.startswith(b"\1\0\1\0"):
            return raw[:4] + msgspec.msgpack.encode(_mutate_value(random, msgspec.msgpack.decode(raw[4:])))
        return msgspec.json.encode(_mutate_value(random, msgspec.json.decode(raw)))
    return mutate_bytes(random, raw, _TOKENS)


def _mutate_value(random: Random, value: Any) -> Any:
    """Return a copy of a decoded value with one random change, usually in a deeply nested element."""
    if value and isinstance(value, (dict, list)) and random.random() < 0.95:
        keys = sorted(value) if isinstance(value, dict) else range(len(value))
        weights = [8 if isinstance(value[key], dict) else 1 for key in keys]
        [key], copy = random.choices(keys, weights), value.copy()
        copy[key] = _mutate_value(random, value[key])
        if random.random() < 0.05:
            del copy[key]
        return copy
    if isinstance(value, bytes) and random.random() < 0.7:
        return mutate_bytes(random, value, _TOKENS)
    if isinstance(value, str) and random.random() < 0.6:
        return mutate_bytes(random, value.encode(), _TOKENS).decode("latin-1")
    return random.choice(_VALUES)
