"""The reader finds what MinIO showed, makes up for bad drives, and names what it cannot read."""

import errno
import json
import os
import shutil
import tracemalloc
from itertools import combinations

import pytest
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from api.migration.minio.drives import files
from api.migration.minio.drives.client import DriveClient
from api.migration.minio.drives.encryption import decrypt
from api.migration.minio.drives.shards import reconstruct_shard
from api.migration.minio.drives.survey import compute_minio_data_fingerprint, scan_minio_drives
from api.migration.minio.drives.system_files import parse_config_as_variables
from api.migration.minio.drives.users import plan_users
from api.migration.minio.drives.volume import Volume
from api.operator.minio.admin.encryption import encrypt
from chaos.fuzz.minio_drives import DriveFuzzer, pack_xl_meta, unpack_xl_meta, verified_md5
from chaos.fuzz.run import run
from cluster.errors import Corrupt, Refused
from cluster.limits import KIB, MIB
from tests.minio_volumes.importing import assert_readable
from tests.minio_volumes.plain_files import write, write_plain_files
from tests.minio_volumes.volumes import ROOT, SECRET, VARIABLES, facts_in, flip, unpack, write_earlier_format
from tests.seeded import random_bytes

MD5_OF_A = "0cc175b9c0f1b6a831c399e269772661"


@pytest.fixture(scope="module")
def four(tmp_path_factory):
    return unpack("four-drives", tmp_path_factory.mktemp("four"))


@pytest.fixture(scope="module")
def plain_files(tmp_path_factory):
    return write_plain_files(tmp_path_factory.mktemp("fs"))


@pytest.fixture
def drives(four, tmp_path):
    """Four drives that have only the key `plain/a`."""
    return copied(four, tmp_path, "plain/a/xl.meta")


def copied(drives, folder, *patterns):
    for drive in drives:
        for pattern in (".minio.sys/format.json", *patterns):
            for file in filter(os.path.isfile, drive.glob(pattern)):
                write(folder / file.relative_to(drive.parent), file.read_bytes())
    return [folder / drive.name for drive in drives]


def edit(drives, key="plain/a", **fields):
    """Change the newest version of a key. Maps get additional entries."""
    for file in (drive / key / "xl.meta" for drive in drives):
        items, inline = unpack_xl_meta(file.read_bytes())
        for name, value in fields.items():
            items[4]["V2Obj"][name] = items[4]["V2Obj"][name] | value if isinstance(value, dict) else value
        file.write_bytes(pack_xl_meta(items, inline))


def read(drives, bucket="plain"):
    """For each key, the MD5 of its newest version or the reason why it cannot be read."""
    client, found = DriveClient(Volume(drives, VARIABLES)), {}
    for version in client.versions(bucket, ""):
        try:
            found.setdefault(version.key, verified_md5(client, bucket, version))
        except Corrupt as error:
            found[version.key] = error.message
    return found


def test_one_drive_has_what_minio_showed(plain_files):
    assert_readable([plain_files.with_name("d1")], facts_in(plain_files.parent))


@pytest.mark.slow
@pytest.mark.sample(every=6)
@pytest.mark.parametrize("kept", [*combinations(range(4), 2)])
def test_any_two_of_four_drives_have_what_minio_showed(four, kept):
    assert_readable([four[at] for at in kept], facts_in(four[0].parent))


def test_any_shards_give_the_others():
    data = {number: random_bytes(9) for number in range(5)}
    shards = [(number, reconstruct_shard(data, number)) for number in range(8)]
    for known in combinations(shards, 5):
        assert {number: reconstruct_shard(dict(known), number) for number in data} == data


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("good good good older", MD5_OF_A),
        ("good good absent absent", MD5_OF_A),
        ("good good garbage missing", MD5_OF_A),
        ("good good rotten rotten", MD5_OF_A),
        ("rotten rotten good good", MD5_OF_A),
        ("good rotten retagged missing", MD5_OF_A),
        ("good absent absent absent", None),
        ("good absent absent missing", None),
        ("garbage absent absent absent", None),
        ("good good older older", "equally many drives have different metadata"),
        ("good retagged missing missing", "equally many drives have different metadata"),
        ("good absent missing missing", "at least 2 must agree"),
        ("good healing healing absent", "at least 2 must agree"),
        ("good wiped wiped absent", "at least 2 must agree"),
        ("garbage garbage absent absent", "checksum"),
        ("good garbage garbage garbage", "checksum"),
        ("rotten rotten rotten rotten", "does not match"),
    ],
)
def test_drives_that_disagree(drives, states, expected):
    for drive, state in zip(drives, states.split(), strict=True):
        match state:
            case "older":
                edit([drive], MTime=1)
            case "retagged":
                edit([drive], MetaUsr={"X-Amz-Tagging": "a=b"})
            case "garbage" | "rotten":
                flip(drive / "plain/a/xl.meta", 40 if state == "garbage" else -1)
            case "absent" | "healing" | "wiped" | "missing":
                shutil.rmtree(drive / {"wiped": "plain", "missing": ""}.get(state, "plain/a"))
        if state == "healing":
            write(drive / ".minio.sys/buckets/.healing.bin", b"")
    if expected is None:
        assert read(drives) == {}
        assert "most drives lack" in scan_minio_drives(Volume(drives, {})).notes[-1]
    else:
        assert expected in read(drives)["a"]


def test_a_bucket_that_most_drives_lack_is_named(drives):
    for drive in drives[1:]:
        shutil.rmtree(drive / "plain")
    found = scan_minio_drives(Volume(drives, {}))
    assert not found.buckets
    assert "plain" in found.notes[0]


@pytest.mark.parametrize(
    ("fields", "named"),
    [
        ({"MetaSys": {"X-Minio-Internal-Future": b"1"}}, "x-minio-internal-future"),
        ({"MetaSys": {"X-Minio-Internal-compression": b"minlz"}}, "minlz"),
        ({"MetaSys": {"X-Minio-Internal-Server-Side-Encryption-Sealed-Key": b""}}, "SSE-C"),
        ({"MetaSys": {"x-minio-internal-transition-status": b"complete"}}, "remote tier"),
        ({"MetaSys": {"x-minio-internal-crc": b"\x80\x10"}}, "unknown type 2048"),
        ({"Future": 1}, "Future"),
        ({"EcAlgo": 2}, "EcAlgo 2"),
        ({"EcBSize": 2**40}, "EcBSize"),
        ({"Size": 2}, "do not add up"),
    ],
)
def test_an_unknown_version_is_refused_by_name(drives, fields, named):
    edit(drives, **fields)
    assert named in scan_minio_drives(Volume(drives, VARIABLES)).losses.first["plain/a"]


@pytest.mark.parametrize(
    ("name", "content", "named"),
    [
        ("xl.json", b"{}", "before July 2020"),
        ("xl.meta", pack_xl_meta([2, 2, 1, [], {"Type": 3, "V1Obj": {}}], b""), "V1Obj"),
        ("xl.meta", pack_xl_meta([4, 3, 0], b""), "unknown format 4.3"),
        ("xl.meta", b"XL2 \2\0\0\0", "unknown format b'XL2 \\x02"),
        ("xl.meta", b"XL2 \1\0\3\0\xc6\xff\xff\xff\xff", "the limit is"),
        (
            "xl.meta",
            b"XL2 1   \x81\xa8Versions\x91\x81\xa5V1Obj" + b"\x91" * 1_000_000,
            "while deserializing an object",
        ),
        ("xl.meta", pack_xl_meta([2, 2, 1, [], {"Type": 2, "Hidden": True}], b""), "unknown field `Hidden`"),
    ],
    ids=range(7),
)
def test_an_unknown_file_is_refused_by_name(drives, name, content, named):
    for drive in drives:
        write(drive / "plain/other" / name, content)
    assert named in read(drives)["other"]


@pytest.mark.parametrize("minor", [0, 1, 2])
def test_earlier_formats_of_the_metadata(four, tmp_path, minor):
    drives = copied(four, tmp_path, "plain/file/**/*")
    expected = read(drives)
    for drive in drives:
        write_earlier_format(drive / "plain/file/xl.meta", minor)
    assert read(drives) == expected


def test_a_version_that_only_waits_for_its_replica_to_be_deleted_stays_deleted(drives):
    edit(drives, MetaSys={"x-minio-internal-purgestatus": b"arn:minio:replication::1:b=PENDING;"})
    assert read(drives) == {}


def test_the_hashes_verify_a_version_with_a_random_etag(drives):
    edit(drives, MetaUsr={"etag": "f" * 32 + "-1"})
    assert read(drives[:2]) == {"a": MD5_OF_A}
    flip(drives[0] / "plain/a/xl.meta", -1)
    assert "does not match its hash" in read(drives[:2])["a"]


def test_ranges_in_any_order(four):
    client = DriveClient(Volume(four, VARIABLES))
    whole = b"".join(client.call("GET", "/secret/parts.log").iter_pieces())
    for first, last in ((0, 6), (7, MIB), (5 * MIB - 3, 6 * MIB), (3, 3)):
        answer = client.call("GET", "/secret/parts.log", headers={"Range": f"bytes={first}-{last}"})
        assert b"".join(answer.iter_pieces()) == whole[first : last + 1]


def test_packages_of_chacha20_must_be_complete_and_in_order():
    key, packages = random_bytes(32), []
    for number, flag in enumerate((0, 0x80)):
        head = b"\x20\1\0\0%c" % flag + bytes(11)
        nonce = head[4:12] + number.to_bytes(4, "little")
        packages.append(head + ChaCha20Poly1305(key).encrypt(nonce, b"%d" % number, head[:4]))
    assert [*decrypt(key, packages)] == [b"0", b"1"]
    for wrong in (packages[:1], packages[::-1]):
        with pytest.raises(ValueError, match="package"):
            [*decrypt(key, wrong)]


def test_folders_that_are_no_whole_minio_are_refused(drives, plain_files, tmp_path):
    write(tmp_path / "new/.minio.sys/format.json", b'{"version":"1","format":"xl","xl":{"version":"4"}}')
    for folders, code in (
        ([tmp_path], "NotMinio"),
        (drives[:1], "TooFewDrives"),
        ([*drives, plain_files], "MixedDeployments"),
        ([*drives, shutil.copytree(drives[0], tmp_path / "twin")], "MixedDeployments"),
        ([tmp_path / "new"], "UnknownFormat"),
    ):
        with pytest.raises(Refused) as refused:
            Volume(folders, {})
        assert refused.value.code == code


@pytest.mark.parametrize("layout", ["xl", "fs"])
def test_links_pipes_and_impossible_names_are_named_and_not_read(four, plain_files, tmp_path, layout):
    originals = four[:2] if layout == "xl" else [plain_files]
    for original, drive in zip(originals, drives := copied(originals, tmp_path), strict=True):
        (drive / "plain/pipe").mkdir(parents=True)
        os.mkfifo(drive / "plain/pipe/xl.meta")
        (drive / "plain/link").symlink_to(original / "plain/a")
        (drive / "linked").symlink_to(original / "plain")
        write(drive / "plain/\udcff/xl.meta", b"")
        write(drive / "plain" / "/".join(["n" * 200] * 7) / "xl.meta", b"")
    found = scan_minio_drives(Volume(drives, {}))
    assert (found.objects, found.losses.count) == (0, 5), found.losses


def test_an_encrypted_file_whose_metadata_is_empty_is_not_taken_for_plain_content(plain_files, tmp_path):
    [drive] = copied([plain_files], tmp_path, "secret/kms")
    write(drive / ".minio.sys/buckets/secret/kms/fs.json", b"")
    assert "fs.json" in read([drive], "secret")["kms"]


def test_a_lack_of_permission_is_no_loss(drives, monkeypatch):
    def refuse(*_):
        raise OSError(errno.EACCES, "Permission denied")

    volume = Volume(drives, {})
    monkeypatch.setattr(files.Drive, "open", refuse)
    with pytest.raises(Refused, match="cannot read"):
        scan_minio_drives(volume)


def test_the_names_of_a_large_folder_are_not_kept_in_memory():
    tracemalloc.start()
    try:
        assert sum(1 for _ in files.sort_unique_names(f"{number % 5000:0200}" for number in range(6000))) == 5000
        assert tracemalloc.get_traced_memory()[1] < 600 * KIB
    finally:
        tracemalloc.stop()


def test_only_a_change_by_a_client_changes_the_fingerprint(four, tmp_path):
    user = ".minio.sys/config/iam/users/admin"
    drives = copied(four, tmp_path, "plain/a/xl.meta", "secret/kms/*", f"{user}/*/*")
    seen = [scan_minio_drives(Volume(drives, VARIABLES)).fingerprint]
    edit(drives, MetaSys={"x-minio-internal-healing": b"true"})
    assert [compute_minio_data_fingerprint(Volume(drives[:1:-1], {}))] == seen
    edit(drives, MetaUsr={"x-amz-object-lock-legal-hold": "ON"})
    for gone in (user, "secret/kms", "secret"):
        seen.append(compute_minio_data_fingerprint(Volume(drives, {})))
        for drive in drives:
            shutil.rmtree(drive / gone)
    assert len({*seen, compute_minio_data_fingerprint(Volume(drives, {}))}) == 5


@pytest.mark.parametrize(
    ("file", "withheld"),
    [
        ("policies/no-admin/policy.json", {"limited"}),
        ("policydb/groups/staff.json", {"member", "of-member"}),
        ("policydb/users/auditor.json", {"auditor"}),
        ("users/member/identity.json", {"member", "of-member"}),
        ("service-accounts/narrow-of-root/identity.json", {"narrow-of-root"}),
    ],
)
def test_an_unreadable_file_about_users_gives_nobody_more_permissions(plain_files, tmp_path, file, withheld):
    volume = Volume(copied([plain_files], tmp_path, ".minio.sys/config/iam/**/*"), VARIABLES)
    before = plan_users(volume, "")
    (tmp_path / "fs/.minio.sys/config/iam" / file).write_text("{")
    after = plan_users(volume, "")
    assert (before.losses, before.keys.keys() - after.keys.keys()) == ({}, withheld)
    assert withheld <= {what.split()[-1] for what in after.losses}


@pytest.mark.exhaustive
def test_users_that_are_encrypted_with_the_root_password(plain_files, tmp_path):
    [drive] = copied([plain_files], tmp_path, path := ".minio.sys/config/iam/users/admin/identity.json")
    write(drive / path, encrypt(f"{ROOT}:{SECRET}", (drive / path).read_bytes()))
    assert plan_users(Volume([drive], VARIABLES), "").users == ["admin"]
    assert "MINIO_ROOT_PASSWORD" in plan_users(Volume([drive], {}), "").losses["user admin"]


def test_the_configuration_becomes_variables(four):
    assert Volume(four, VARIABLES).read_config() == {"MINIO_API_CORS_ALLOW_ORIGIN": "https://app.example"}
    config = {"notify_webhook": {"Main": [{"key": "endpoint", "value": "http://hook.example"}]}}
    assert parse_config_as_variables(json.dumps(config).encode()) == {
        "MINIO_NOTIFY_WEBHOOK_ENABLE_Main": "on",
        "MINIO_NOTIFY_WEBHOOK_ENDPOINT_Main": "http://hook.example",
    }


@pytest.mark.slow
@pytest.mark.parametrize(
    ("layout", "cases"),
    [
        ("fs", 60),
        *(pytest.param(*one, marks=pytest.mark.exhaustive) for one in (("fs", 2000), ("one", 2000), ("four", 300))),
        pytest.param("four", 2000, marks=pytest.mark.soak),
    ],
)
async def test_damage_never_changes_a_result_unreported(four, plain_files, layout, cases):
    drives = {"fs": [plain_files], "one": [plain_files.with_name("d1")], "four": four}[layout]
    fuzzer = DriveFuzzer(drives, VARIABLES, 1)
    report = await run(fuzzer, fuzzer, cases=cases, seed=1)
    assert not report.fault, report.format_text()
    assert report.responses["reported"]
