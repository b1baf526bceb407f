"""The configuration: it is read back as written, and errors name the key and what is allowed."""

import math
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.config import (
    FILE_NAME,
    ApiConfig,
    AuditConfig,
    ChunkdConfig,
    Config,
    MemberConfig,
    S3Config,
    StewardConfig,
    TcpAddress,
    UnixAddress,
    dump,
    invalid,
    load,
    parse_address,
)
from cluster.errors import Refused
from cluster.limits import MIB, UNIX_PATH_BYTES_MAX, Limits, Timings
from cluster.local.setup import decode_host_config_backup, encode_host_config_backup


def member(slot: int) -> MemberConfig:
    return MemberConfig(
        name=f"meta-{slot}", slot=slot, incarnation="00" * 16, listen=f"unix:run/m{slot}", directory=f"meta-{slot}"
    )


def config(members: int = 3, **fields: object) -> Config:
    values: dict[str, object] = {
        "format": 1,
        "cluster_id": "c1",
        "member": tuple(member(slot) for slot in range(1, members + 1)),
        "chunkd": (
            ChunkdConfig(name="node-1", disk_id="ab" * 16, listen="unix:run/c1", directory="disk-1", zone="rack 1"),
            ChunkdConfig(name="node-2", disk_id="cd" * 16, listen="tcp:0.0.0.0:0", dial="tcp:h2:7001", directory="d"),
        ),
        "api": (ApiConfig(name="api-1"),),
        "steward": (StewardConfig(name="steward-1", host="h3"),),
    }
    return Config(**{**values, **fields})  # type: ignore[arg-type]


def written(tmp_path: Path, text: str) -> Path:
    file = tmp_path / FILE_NAME
    file.write_text(text, "utf-8")
    return file


def refusal(tmp_path: Path, text: str) -> str:
    with pytest.raises(Refused) as caught:
        load(written(tmp_path, text))
    assert caught.value.code == "BadConfig"
    return caught.value.message


def test_written_configuration_is_read_back(tmp_path: Path) -> None:
    sent = config(
        s3=S3Config(domains=("s3.example", "s3.localhost"), region="eu-here-1", sigv2=True),
        limits=Limits(inline_bytes=1000, free_percent_min=2.5, send_idle_s=math.inf),
        timings=Timings(connect_s=0.25),
    )
    received = load(written(tmp_path, dump(sent)))
    assert received.base == str(tmp_path)
    assert dump(received) == dump(sent)
    assert received.nodes == sent.nodes
    assert (received.limits, received.timings) == (sent.limits, sent.timings)


@given(text=st.text(max_size=40))
def test_any_text_survives_the_file(text: str, tmp_path_factory: pytest.TempPathFactory) -> None:
    sent = config(chunkd=(ChunkdConfig(name="node-1", disk_id="ab", listen="unix:x", directory="d", zone=text),))
    file = written(tmp_path_factory.mktemp("config"), dump(sent))
    assert load(file).chunkd[0].zone == text


def test_defaults_of_limits_and_timings_are_not_written() -> None:
    assert "[limits]" not in dump(config())
    assert "connect_s = 0.5" in dump(config(timings=Timings(connect_s=0.5)))


@pytest.mark.parametrize(
    ("old", "new", "says"),
    [
        ("cluster_id", "clusterid", "did you mean 'cluster_id'"),
        ("slot = 1", 'slott = 1\nslot = "x"', "'member.slott'; did you mean 'slot'"),
        ("format = 1", "format = 2", "format is 2; this version of Trilith supports only format 1"),
        ("slot = 1", 'slot = "one"', "slot"),
        ("slot = 3", "slot = 2", "slots must be 1 to 3"),
        ('name = "meta-2"', 'name = "meta-1"', "used more than once: meta-1"),
        ("unix:run/c1", "udp:run/c1", "neither unix:PATH nor tcp:HOST:PORT"),
        ("unix:run/c1", "tcp:host:70000", "port 0 to 65535"),
        ("copies = 3", "copies = 0", "copies is 0"),
        ("format = 1", "format 1", "not TOML"),
    ],
)
def test_errors_name_the_key_and_what_is_allowed(tmp_path: Path, old: str, new: str, says: str) -> None:
    text = dump(config())
    assert old in text
    assert says in refusal(tmp_path, text.replace(old, new, 1))


@pytest.mark.parametrize(
    ("section", "says"),
    [
        ("[limits]\ninline_byte = 1\n", "'limits.inline_byte'; did you mean 'inline_bytes'"),
        ("[limits]\ninline_bytes = 100000\n", "at most 16384"),
        ("[timings]\nconnect_s = -1\n", "connect_s is -1"),
        ("[timings]\nheartbeat_s = 0.2\n", "timings: heartbeat_s 0.2, election_timeout_min_s 0.5"),
        ("[timings]\nleader_fallback_s = 0.1\n", "timings: leader_fallback_s 0.1 must be above heartbeat_s 0.1"),
        ("[timings]\nconnect_s = 'soon'\n", "connect_s"),
        ("[nonsense]\nx = 1\n", "unknown key 'nonsense'; valid keys are: alerts, api"),
    ],
)
def test_errors_in_a_section_name_the_key_and_what_is_allowed(tmp_path: Path, section: str, says: str) -> None:
    assert says in refusal(tmp_path, dump(config()) + section)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_the_file_is_read_as_editors_save_it(tmp_path: Path, encoding: str, line_end: str) -> None:
    text = dump(config(s3=S3Config(region="eu-here-1")))
    file = written(tmp_path, text)
    file.write_bytes(text.replace("\n", line_end).encode(encoding))
    assert load(file).s3.region == "eu-here-1"


def test_a_missing_or_binary_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Refused, match="trilith init"):
        load(tmp_path / "none.toml")
    file = tmp_path / FILE_NAME
    file.write_bytes(b"\xff\xfe\x00")
    with pytest.raises(Refused, match="not TOML"):
        load(file)


@pytest.mark.parametrize("members", [0, 2, 4, 6])
def test_a_quorum_has_one_three_or_five_slots(members: int) -> None:
    assert "1, 3 or 5" in str(invalid(config(members)))


@pytest.mark.parametrize("members", [1, 3, 5])
def test_one_three_or_five_members_are_valid(members: int) -> None:
    assert invalid(config(members)) is None


def test_nodes_are_found_by_name() -> None:
    made = config()
    assert [node.name for node in made.nodes] == [
        "meta-1",
        "meta-2",
        "meta-3",
        "node-1",
        "node-2",
        "api-1",
        "steward-1",
    ]
    assert made.node_named("node-2") is made.chunkd[1]
    with pytest.raises(Refused, match="the nodes are: meta-1"):
        made.node_named("meta-9")


def test_a_file_from_before_there_were_stewards_is_read(tmp_path: Path) -> None:
    text = dump(config(steward=()))
    assert "steward" not in text
    assert load(written(tmp_path, text)).steward == ()


def test_relative_paths_are_relative_to_the_file(tmp_path: Path) -> None:
    received = load(written(tmp_path, dump(config())))
    assert received.path("disk-1") == tmp_path / "disk-1"
    assert received.path("/abs") == Path("/abs")
    assert parse_address("unix:run/x", str(tmp_path)) == UnixAddress(f"{tmp_path}/run/x")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("unix:/a/b", UnixAddress("/a/b")),
        ("tcp:127.0.0.1:0", TcpAddress("127.0.0.1", 0)),
        ("tcp:[::1]:65535", TcpAddress("::1", 65535)),
        ("tcp:node-1.example:9000", TcpAddress("node-1.example", 9000)),
    ],
)
def test_addresses_are_read_and_written(text: str, expected: object) -> None:
    assert parse_address(text) == expected
    assert str(parse_address(text)) == text


@pytest.mark.parametrize(
    "text", ["", "unix:", "tcp:", "tcp:h", "tcp:h:", "tcp::1", "tcp:h:-1", "tcp:h:x", "tcp:h:٣", "h:1"]
)
def test_a_bad_address_is_refused(text: str) -> None:
    with pytest.raises(Refused) as caught:
        parse_address(text)
    assert caught.value.code == "BadAddress"


def test_a_socket_path_that_the_kernel_cannot_take_is_refused_with_its_length() -> None:
    assert parse_address("unix:/" + "x" * (UNIX_PATH_BYTES_MAX - 1)) is not None
    with pytest.raises(Refused, match="108 bytes long; the limit is 107"):
        parse_address("unix:/" + "x" * UNIX_PATH_BYTES_MAX)
    with pytest.raises(Refused, match="109 bytes"):
        parse_address("unix:" + "ä" * 52, "/" + "y" * 3)


@pytest.mark.parametrize(
    ("section", "word"),
    [
        (S3Config(domains=("S3.example",)), "s3.domains has 'S3.example'"),
        (S3Config(domains=("s3.example:9000",)), "and no port"),
        (S3Config(region=""), "s3.region is ''"),
    ],
)
def test_s3_settings_that_no_client_can_use_are_refused(section: S3Config, word: str) -> None:
    reason = invalid(config(s3=section))
    assert reason is not None
    assert word in reason


def test_previous_names_of_keys_are_read(tmp_path: Path) -> None:
    previous = {"limits": {"room_bytes": 1 << 20, "copy_bytes_per_s": 5, "upload_laggards_max": 9}}
    previous["timings"] = {"walk_every_s": 7.0, "slow_copy_s": 8.0, "late_holders_s": 9.0}
    text = dump(config()) + "".join(
        f"[{section}]\n" + "".join(f"{key} = {value}\n" for key, value in values.items())
        for section, values in previous.items()
    )
    read = load(written(tmp_path, text))
    assert read.limits == Limits(preallocate_bytes=1 << 20, snapshot_bytes_per_s=5, upload_stragglers_max=9)
    assert read.timings == Timings(scrub_interval_s=7.0, slow_replica_s=8.0, late_acks_s=9.0)


def test_a_key_under_both_names_is_refused(tmp_path: Path) -> None:
    text = dump(config()) + "[timings]\nwalk_every_s = 7.0\nscrub_interval_s = 8.0\n"
    assert "timings.walk_every_s is the old name of timings.scrub_interval_s" in refusal(tmp_path, text)


@pytest.mark.parametrize(
    "url",
    [
        "ftp://ann:hunter2@logs/",
        "http://ann:hunter2@logs/a b",
        "http://ann:hunter2@logs/a\nb",
        "http://ann:hunter2@logs/é",
        "http://ann:hunter2@/a",
        "http://ann:hunter2@logs:70000/",
        "http://ann:hunter2/3@logs/",
        "http://ann:hunter2@[::1/",
    ],
)
def test_a_webhook_that_cannot_be_posted_to_is_refused_without_its_password(url: str) -> None:
    reason = invalid(config(audit=AuditConfig(webhook=url)))
    assert reason is not None
    assert "audit.webhook" in reason
    assert "hunter2" not in reason


@pytest.mark.parametrize("url", ["http://logs", "https://ann:p%2Fw@logs:8443/a%20b?c=d", "http://[::1]:80/"])
def test_a_webhook_may_have_a_password_a_port_and_a_query(url: str) -> None:
    assert invalid(config(audit=AuditConfig(webhook=url))) is None


def test_sizes_and_durations_may_have_units(tmp_path: Path) -> None:
    sections = """
[limits]
transfer_memory_bytes_max = "128 MiB"
repair_bytes_per_s = "1.5G/s"
keep_alive_s = "2 minutes"
[timings]
trash_s = "1h"
slow_replica_s = "250ms"
"""
    found = load(written(tmp_path, dump(config()) + sections))
    assert found.limits == Limits(transfer_memory_bytes_max=128 << 20, repair_bytes_per_s=3 << 29, keep_alive_s=120)
    assert found.timings == Timings(trash_s=3600, slow_replica_s=0.25)


def test_a_stored_capital_m_opens_and_never_shortens_a_default(tmp_path: Path) -> None:
    found = load(written(tmp_path, dump(config()) + '[timings]\ntrash_s = "1M"\nabsent_after_s = "30 M"\n'))
    assert found.timings == Timings(absent_after_s=1800)
    assert found.ambiguous_durations == (("timings.trash_s", "1M"), ("timings.absent_after_s", "30 M"))
    assert "ambiguous_durations" not in decode_host_config_backup(encode_host_config_backup(found)).values


@pytest.mark.parametrize(
    ("line", "says"),
    [
        ('inline_bytes = "1h"', "a size such as"),
        ('inline_bytes = "1.5"', "a size such as"),
        ('inline_bytes = "-1K"', "a size such as"),
        ('keep_alive_s = "1 MiB"', "a duration such as"),
        ('connections_max = "1K"', "without quotes"),
    ],
)
def test_a_unit_of_the_wrong_kind_is_refused(tmp_path: Path, line: str, says: str) -> None:
    message = refusal(tmp_path, f"{dump(config())}\n[limits]\n{line}\n")
    assert (f"limits.{line.split(maxsplit=1)[0]} is" in message, says in message) == (True, True)


def test_the_rate_of_rewrites_grows_with_the_disks_unless_it_is_set():
    assert [Limits().rewrite_bytes_per_s(disks) // MIB for disks in (3, 8, 72)] == [64, 64, 576]
    assert Limits(repair_bytes_per_s=MIB).rewrite_bytes_per_s(72) == MIB
