"""The reader of archives gives the right files or a refusal, with bounded work and memory (S25)."""

import gzip
import tarfile
from contextlib import suppress
from random import Random

from awscrt.checksums import crc32c

from api.protocols.s3.minio import archives, s2
from cluster.errors import Refused
from cluster.limits import MIB
from tests.api.protocols.s3.minio.packing import packed
from tests.api.refusals import raises_code


def frame(content, elements=None):
    """A frame of S2, which is compressed if it has `elements`."""
    crc, size = crc32c(content), len(content)
    masked = ((crc >> 15 | crc << 17) + 0xA282EAD8) % 2**32
    varint = bytes(size >> at & 127 | 128 * bool(size >> at + 7) for at in range(0, size.bit_length(), 7))
    data = masked.to_bytes(4, "little") + (content if elements is None else varint + elements)
    return bytes([elements is None]) + len(data).to_bytes(3, "little") + data


def zeros(size):
    return frame(bytes(size), b"\x00\x00" + b"\x01\x01" + b"\x1d\x00" + (size - 65545).to_bytes(3, "little"))


def files(sent):
    tar = b"".join(archives.decompress(sent)) if archives.is_compressed(sent) else sent
    return {one.name: tar[one.start :][: one.size] for one in archives.read_members(tar)}


TAR = packed("a", "ü" * 90)
ELEMENTS = (
    (b"\x08abc", b"abc"),
    (b"\xf0\x01de", b"de"),
    (b"\x01\x05", b"abcd"),
    (b"\x05\x00", b"eabcd"),
    (b"\x06\x03\x00", b"bc"),
    (b"\x0b\x01\x00\x00\x00", b"ccc"),
    (b"\x15\x00\x02", b"c" * 10),
    (b"\x19\x00\x02\x00", b"c" * 262),
)
CONTENT = b"".join(content for _, content in ELEMENTS)
STREAM = s2.MAGIC[0] + frame(CONTENT, b"".join(element for element, _ in ELEMENTS)) + b"\xfe\x01\x00\x00-"


def test_each_form_gives_the_same_files():
    halves = gzip.compress(TAR[:700]) + gzip.compress(TAR[700:])
    gnu = packed("a", "ü" * 90, form=tarfile.GNU_FORMAT)
    for sent in (TAR, TAR[:3072], gnu, gzip.compress(TAR), halves, s2.MAGIC[0] + frame(TAR)):
        assert files(sent) == {"a": b"x", "ü" * 90: b"x"}
    assert b"".join(archives.decompress(STREAM)) == CONTENT


def test_what_cannot_be_stored_whole_is_refused(monkeypatch):
    monkeypatch.setattr(archives, "MEMBERS_MAX", 2)
    for sent in (
        b"no archive" * 99,
        TAR[:512],
        TAR[:1100],
        TAR[:1024] + b"!" + TAR[1025:],
        TAR + TAR,
        gzip.compress(TAR)[:-1],
        s2.MAGIC[0] + frame(TAR).replace(b"\0x\0", b"\0y\0"),
        s2.MAGIC[0] + zeros(5 * MIB),
        packed("a", "b", "c"),
        packed("\udcff", form=tarfile.GNU_FORMAT),
        *(packed("a", type=kind) for kind in (tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.GNUTYPE_SPARSE)),
        *(packed("a", pax_headers=one) for one in ({"size": "-512"}, {"GNU.sparse.size": "9"}, {"a": "x" * 20_000})),
        packed("a", pax_headers={str(number): "x" for number in range(101)}),
    ):
        with raises_code(Refused, "InvalidRequest"):
            files(sent)


def test_s25_decompression_takes_small_steps_and_ends_at_the_limit(monkeypatch):
    monkeypatch.setattr(archives, "ARCHIVE_BYTES_MAX", 9 * MIB)
    for sent in (gzip.compress(bytes(8 * MIB)) * 99, s2.MAGIC[0] + zeros(4 * MIB) * 999):
        sizes = []
        with raises_code(Refused, "EntityTooLarge"):
            sizes.extend(map(len, archives.decompress(sent)))
        assert max(sizes) < 5 * MIB < sum(sizes) <= 9 * MIB
    tiny_elements = s2.MAGIC[0] + frame(bytes(20_000), bytes(40_000))
    assert len([*archives.decompress(tiny_elements)]) >= 20


def test_damage_causes_no_other_error_than_a_refusal():
    chance, starts = Random(1), [one.start for one in archives.read_members(TAR)]
    for sent in (STREAM, TAR[:3072], gzip.compress(TAR, mtime=0)) * 300:
        damaged = bytearray(sent)
        damaged[chance.randrange(len(sent))] = chance.randrange(256)
        with suppress(Refused):
            found = list(files(bytes(damaged)).values())  # only compression adds a checksum of the content
            stored = [b"x" if archives.is_compressed(sent) else damaged[start : start + 1] for start in starts]
            assert found == stored[: len(found)]
