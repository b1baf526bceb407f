"""Disks, root key and public address at the first start."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from api.cli.local.host_options import build_host_spec
from api.cli.main import main
from api.host.first_start import ROOT_VARIABLES, client_connection_instructions, read_root_key, stale_url_advice
from api.host.run import _check_creation_options
from api.host.spec import HostSpec
from cluster.config import FILE_NAME, S3Config, load
from cluster.errors import Refused
from cluster.identity import Credentials, read_credentials
from cluster.local import create
from cluster.local.public import PublicAccess, certificate_names, key_pin
from tests.api.whole_cluster import make_config


@pytest.fixture
def unprepared(monkeypatch: pytest.MonkeyPatch) -> None:
    """`init` starts no processes that prepare folders."""
    monkeypatch.setattr(create, "_prepare_node_folders", lambda *_, **__: None)


@pytest.mark.usefixtures("unprepared")
def test_init_takes_disks_a_root_key_and_a_public_url(tmp_path: Path) -> None:
    folder, disks = tmp_path / "cluster", (str(tmp_path / "a"), str(tmp_path / "b"))
    options = [
        *(f"--disk={one}" for one in disks),
        "--public-url",
        "https://s3.example.com:9000",
        "--tls-name",
        "10.1.1.1",
    ]
    environment = dict(zip(ROOT_VARIABLES, ("admin", "long-secret"), strict=True))
    done = CliRunner().invoke(main, ["init", str(folder), *options], env=environment)
    assert done.exit_code == 0, done.output
    config = load(folder / FILE_NAME)
    assert tuple(node.directory for node in config.chunkd) == disks
    assert read_credentials(folder / "credentials.json") == Credentials("admin", "long-secret")
    assert (config.api[0].object_listen, config.s3.public_listen) == ("127.0.0.1:9000", "0.0.0.0")
    assert certificate_names(folder / "tls") == ["s3.example.com", "10.1.1.1"]
    assert f"--pinnedpubkey {key_pin(folder / 'tls')} https://s3.example.com:9000/" in client_connection_instructions(
        config, ""
    )
    without_url = replace(config, s3=replace(config.s3, public_url=""))
    assert client_connection_instructions(without_url, "").startswith("Clients: https://s3.example.com:9000\n")

    _check_creation_options(
        config, HostSpec(folders=(folder,), disks=disks, public=PublicAccess("https://s3.example.com:9000"))
    )
    with pytest.raises(Refused) as refused:
        _check_creation_options(config, HostSpec(folders=(folder,), disks=(str(tmp_path / "c"),)))
    assert refused.value.code == "ShapeFixed"
    assert "ShapeFixed" in CliRunner().invoke(main, ["up", str(folder), "--address", "192.0.2.1"]).output


@pytest.mark.usefixtures("unprepared")
@pytest.mark.parametrize(
    ("words", "listen"),
    [("localhost:9000", "127.0.0.1"), ("[::1]:9000", "[::1]"), ("localhost:9000 --s3-listen 0.0.0.0", "0.0.0.0")],
)
def test_a_loopback_url_serves_tls_and_opens_no_additional_address(tmp_path: Path, words: str, listen: str) -> None:
    done = CliRunner().invoke(main, ["init", str(tmp_path), *f"--public-url https://{words}".split()])
    assert done.exit_code == 0, done.output
    config = load(tmp_path / FILE_NAME)
    assert config.api[0].object_listen == f"{listen}:9000"
    assert config.path(config.api[0].tls_cert).is_file()
    assert config.s3.public_listen in ("127.0.0.1", "::1")


def test_a_public_url_of_a_host_that_has_left_is_named_with_the_remedy(tmp_path: Path) -> None:
    config = make_config(tmp_path, s3=S3Config(public_url="https://10.0.0.1:9000", public_listen="0.0.0.0"))
    assert stale_url_advice(config, ["10.0.0.1"], "10.0.0.2").endswith("set s3.public_url=https://10.0.0.2:9000")
    assert stale_url_advice(config, ["10.0.0.1"], "10.0.0.1").endswith("set s3.public_url=URL")
    assert not stale_url_advice(config, ["10.0.0.3"], "10.0.0.2")
    assert not stale_url_advice(replace(config, s3=S3Config()), ["10.0.0.1"], "10.0.0.2")


@pytest.mark.probe
def test_a_disk_with_other_files_is_refused_and_keeps_them(tmp_path: Path) -> None:
    (tmp_path / "used").mkdir()
    (tmp_path / "used" / "photo").write_text("mine")
    line = [str(tmp_path / "cluster"), "--members", "1", "--disk", str(tmp_path / "empty"), "--disk"]
    done = CliRunner().invoke(main, ["init", *line, str(tmp_path / "used")])
    assert "is not empty" in done.output
    assert (tmp_path / "used" / "photo").read_text() == "mine"
    assert CliRunner().invoke(main, ["init", *line, str(tmp_path / "other")]).exit_code == 0


@pytest.mark.parametrize(
    ("given", "address", "listen"),
    [
        ({}, "", "127.0.0.1"),
        ({"listen": "10.0.0.1"}, "", "10.0.0.1"),
        ({"address": "10.0.0.1", "listen": "0.0.0.0", "insecure_listen": True}, "10.0.0.1", "0.0.0.0"),
    ],
)
def test_the_address_of_a_host_is_independent_of_that_of_the_object_port(
    given: dict[str, object], address: str, listen: str
) -> None:
    unset = dict.fromkeys(("members", "chunkds", "apis", "transport", "port", "admin_port", "listen"))
    shape = build_host_spec(Path(), unset | {"insecure_listen": False} | given).shape()
    assert (shape.address, shape.listen, shape.public) == (address, listen, None)
    transport, chunkds = ("tcp", 1) if address else ("unix", 3)
    assert (shape.transport, shape.chunkds) == (transport, chunkds)
    assert shape.members == 3


@pytest.mark.parametrize(
    "options",
    [
        "--public-url http://a",
        "--tls-name a",
        "--public-url https://a --s3-listen 0.0.0.0",
        "--disk a --chunkds 2",
        "--address 10.0.0.1 --transport unix",
        "--address 127.0.0.1",
        "--address 0.0.0.0",
    ],
)
def test_options_that_contradict_each_other_create_nothing(tmp_path: Path, options: str) -> None:
    assert CliRunner().invoke(main, ["init", str(tmp_path), *options.split()]).exit_code in (1, 2)
    assert not (tmp_path / FILE_NAME).exists()


def test_a_root_key_is_read_from_a_file_and_never_quoted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert read_root_key(None) is None
    monkeypatch.setenv(ROOT_VARIABLES[1], "only-a-secret")
    file = tmp_path / "key.json"
    file.write_text(json.dumps({"access_key": "admin", "secret_key": "long-secret"}))
    assert read_root_key(file) == Credentials("admin", "long-secret")
    file.write_text('{"access_key": "admin", "secret_key": " a secret with spaces around it "}')
    for source in (None, file):
        with pytest.raises(Refused) as refused:
            read_root_key(source)
        assert "a-secret" not in refused.value.message
        assert "with spaces" not in refused.value.message
