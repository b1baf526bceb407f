"""Sections of chunk daemons are added to cluster.toml and removed, and everything else stays as a person wrote it."""

from pathlib import Path

import msgspec
import pytest

from cluster.config import FILE_NAME, ChunkdConfig, Config, MemberConfig, TcpAddress, dump, dump_toml_section, load
from cluster.disk import lock_file
from cluster.errors import Refused, Unavailable
from cluster.local.restored import write_disk_section
from cluster.local.sections import (
    LOCK_FILE,
    add_chunkd_section,
    remove_chunkd_section,
    set_dial_addresses,
    set_member_address,
)

NODES = [
    ChunkdConfig(name=f"chunk-{number}", disk_id=f"{number:032x}", listen=f"unix:c{number}", directory=f"c{number}")
    for number in range(4)
]


@pytest.fixture
def file(tmp_path: Path) -> Path:
    """A configuration with two chunk daemons, and comments."""
    member = MemberConfig(name="m", slot=1, incarnation="00" * 16, listen="unix:m", directory="m")
    text = dump(Config(format=1, cluster_id="c", member=(member,), chunkd=tuple(NODES[:2])))
    text = text.replace('[[chunkd]]\nname = "chunk-1"', '# the slow one\n[[ chunkd ]] # second\nname = "chunk-1"')
    text = text.replace("[identity]", "# keys\r\n[identity] # of this host")
    made = tmp_path / FILE_NAME
    made.write_bytes(f"{text}\n# the end".encode())
    made.chmod(0o640)
    return made


def names(config: Config) -> list[str]:
    return [node.name for node in config.chunkd]


def test_an_added_section_comes_last_and_is_removed_without_a_trace(file: Path) -> None:
    before = file.read_bytes()
    config = add_chunkd_section(str(file.parent), NODES[2])
    assert config == load(file)
    assert config.chunkd == tuple(NODES[:3])
    assert file.read_bytes().startswith(before)
    assert file.stat().st_mode & 0o777 == 0o640
    assert names(remove_chunkd_section(str(file.parent), "chunk-2")) == ["chunk-0", "chunk-1"]
    assert file.read_bytes().rstrip() == before


def lost_comments(file: Path, name: str) -> list[str]:
    """The comments that disappear with a section."""
    before = file.read_text().splitlines()
    remove_chunkd_section(str(file.parent), name)
    after = file.read_text().splitlines()
    return [line for line in before if line.startswith("#") and line not in after]


def test_all_sections_can_be_removed(file: Path) -> None:
    assert lost_comments(file, "chunk-1") == ["# the slow one"]
    assert lost_comments(file, "chunk-0") == []
    assert load(file).chunkd == ()
    assert load(file).member


@pytest.mark.parametrize(
    ("name", "comments"),
    [
        ("chunk-0", ["# one"]),
        ("chunk-1", ["# two", "# lines", "# weight = 1"]),
        ("chunk-2", ["# three", "# weight = 2"]),
    ],
)
def test_a_section_is_removed_with_the_comments_that_touch_it(file: Path, name: str, comments: list[str]) -> None:
    one, two, three = (
        dump_toml_section("chunkd", msgspec.to_builtins(node), is_repeated=True).rstrip() for node in NODES[:3]
    )
    head, _, _ = file.read_text().partition("[[chunkd]]")
    sections = (
        f"# rack 1\n\n# one\n{one}\n\n# rack 2\n\n# two\n# lines\n{two}\n# weight = 1\n\n",
        f"# three\n{three}\n# weight = 2\n\n# the end",
    )
    file.write_text(head + "".join(sections))
    assert lost_comments(file, name) == comments


def test_a_comment_between_two_sections_is_that_of_the_second(file: Path) -> None:
    text = file.read_text()
    file.write_text(text.replace("\n\n# the slow one", "\n# the slow one"))
    assert lost_comments(file, "chunk-0") == []


def test_the_section_of_an_unknown_node_is_removed_already(file: Path) -> None:
    before = file.read_bytes()
    remove_chunkd_section(str(file.parent), "chunk-9")
    assert file.read_bytes() == before


def test_daemons_in_inline_tables_are_added_and_removed(file: Path) -> None:
    text = file.read_text()
    keys = 'disk_id = "", listen = "unix:c", directory = ""'
    inline = ", ".join(f'{{name = "{node.name}", {keys}}}' for node in NODES[:2])
    head, _, _ = text.partition("[[chunkd]]")
    top, _, rest = head.partition("[[member]]")
    file.write_text(f"{top}chunkd = [{inline}]\n[[member]]{rest}")
    assert names(load(file)) == ["chunk-0", "chunk-1"]
    add_chunkd_section(str(file.parent), NODES[2])
    remove_chunkd_section(str(file.parent), "chunk-1")
    assert names(load(file)) == ["chunk-0", "chunk-2"]


def test_a_file_that_cannot_be_changed_safely_stays_as_it_is(file: Path, monkeypatch) -> None:
    before = file.read_bytes()
    with pytest.raises(Refused, match="used more than once: chunk-1"):
        add_chunkd_section(str(file.parent), NODES[1])
    monkeypatch.setattr(
        "cluster.local.sections.edit_toml_text", lambda text, _: f"copies = 1\n{text}".replace("copies = 3", "")
    )
    with pytest.raises(Refused, match="cannot be changed automatically"):
        add_chunkd_section(str(file.parent), NODES[2])
    assert file.read_bytes() == before


def test_one_command_at_a_time_changes_the_file(file: Path) -> None:
    lock_file(file.with_name(LOCK_FILE))  # until the process ends
    with pytest.raises(Unavailable) as raised:
        add_chunkd_section(str(file.parent), NODES[2])
    assert raised.value.code == "ConfigInUse"


def test_the_address_of_a_member_is_changed_and_all_else_stays(file: Path) -> None:
    text = file.read_text().replace('dial = ""', 'dial = "tcp:gateway:1"', 1).replace("slot = 1", "slot = 1 # first")
    file.write_text(text)
    config = set_member_address(str(file.parent), "m", TcpAddress("10.0.0.2", 9011))
    assert (config.member[0].listen, config.member[0].dial) == ("tcp:10.0.0.2:9011", "")
    assert config.chunkd == tuple(NODES[:2])
    changed = [line for line in file.read_text().splitlines() if line not in text.splitlines()]
    assert changed == ['listen = "tcp:10.0.0.2:9011"']
    assert set_member_address(str(file.parent), "other", TcpAddress("10.0.0.3", 1)) == config


def test_dials_are_set_or_added_and_the_comments_stay(file: Path) -> None:
    file.write_bytes(file.read_bytes().replace(b'dial = ""\n', b"", 1))
    places = {"m": TcpAddress("fd::1", 9010), "chunk-1": TcpAddress("fd::1", 9011)}
    config = set_dial_addresses(str(file.parent), places)
    assert [(node.listen, node.dial) for node in config.nodes] == [
        ("unix:m", "tcp:[fd::1]:9010"),
        ("unix:c0", ""),
        ("unix:c1", "tcp:[fd::1]:9011"),
    ]
    assert "# the slow one\n[[ chunkd ]] # second\n" in file.read_text()


def test_an_adopted_disk_keeps_its_comments_under_another_name(file: Path) -> None:
    before = file.read_text()
    write_disk_section(str(file.parent), msgspec.structs.replace(NODES[1], name="new", directory="there"))
    assert file.read_text() == before.replace('"chunk-1"', '"new"').replace('"c1"', '"there"') + "\n"


def test_a_section_after_those_of_other_names_stays_in_its_place(file: Path) -> None:
    add_chunkd_section(str(file.parent), NODES[2])
    before = file.read_bytes()
    set_dial_addresses(str(file.parent), {"chunk-2": TcpAddress("h", 1)})
    assert file.read_bytes() == before.replace(b'c2"\ndial = ""', b'c2"\ndial = "tcp:h:1"')


def test_a_link_stays_and_its_target_keeps_a_mode_beyond_the_umask(file: Path) -> None:
    link = file.parent / "linked" / FILE_NAME
    link.parent.mkdir()
    link.symlink_to(file)
    file.chmod(0o666)
    assert add_chunkd_section(str(link.parent), NODES[2]) == load(file)
    assert (link.is_symlink(), file.stat().st_mode & 0o777) == (True, 0o666)
