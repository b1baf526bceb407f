"""`trilith up`: what is printed when the cluster is ready, and the options of the detached process."""

import os
import shlex
from pathlib import Path
from types import SimpleNamespace

import click
import msgspec
import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.host import foreground
from api.host.spec import HostSpec
from cluster import machine
from cluster.config import ApiConfig, Config, MemberConfig, S3Config
from cluster.errors import Refused
from cluster.identity import make_cluster_key, make_root_key_file
from cluster.limits import GIB
from cluster.local.create import ClusterOptions
from cluster.local.public import PublicAccess


def test_a_port_that_is_open_on_all_addresses_is_printed_so(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(foreground, "listens_on_all_addresses", lambda port: port == 9000)
    config = SimpleNamespace(s3=S3Config(public_listen="0.0.0.0"), api=[SimpleNamespace(object_listen="127.0.0.1:0")])
    assert (
        foreground.display_object_url(config, "http://127.0.0.1:9000")
        == "http://127.0.0.1:9000 (HTTPS for other machines)"
    )
    config.s3 = S3Config()
    objects = foreground.display_object_url(config, "https://127.0.0.1:9000")
    operator = foreground.display_operator_url(config, "http://127.0.0.1:9001")
    text = foreground.ready_message(Path("data"), Path("logs"), objects, operator, "http://127.0.0.1:9001")
    assert "objects   https://0.0.0.0:9000 (all addresses of this host)\n  operator  http://127.0.0.1:9001\n" in text
    assert foreground.display_listen_url("http://[::1]:9000").startswith("http://[::]:9000 ")


def test_a_public_operator_port_is_not_printed_as_plain_http_on_all_addresses():
    config = SimpleNamespace(s3=S3Config(public_listen="0.0.0.0", public_operator=True), api=[ApiConfig(name="a")])
    assert (
        foreground.display_operator_url(config, "http://127.0.0.1:1") == "http://127.0.0.1:1 (HTTPS for other machines)"
    )


def test_printed_example_commands_can_be_copied_unchanged() -> None:
    folder = Path("/a b/c'd")
    text = foreground.ready_message(folder, folder / "logs", "http://o:1", "http://p:2", "http://p:2")
    command = next(line for line in text.splitlines() if " ls " in line)
    assert shlex.split(command)[-4:] == ["ls", "default", "--dir", str(folder)]
    assert "--dir" not in foreground.ready_message(
        Path("data"), folder / "logs", "http://o:1", "http://p:2", "http://p:2"
    )


def test_the_detached_process_gets_the_same_spec() -> None:
    public = PublicAccess("https://a", ("b",), Path("a.pem"), Path("a.key"))
    spec = HostSpec(folders=(Path(os.fsdecode(b"-\xff")),), members=1, port=0, disks=("/d",), public=public)
    assert HostSpec.decode(spec.command()[-1]) == spec


@pytest.mark.parametrize(
    ("cores", "quota", "apis"),
    [
        (None, None, 1),
        (2, None, 1),
        (4, "max 100000", 2),
        (7, None, 3),
        (64, None, 16),
        (64, "100000 100000", 1),
        (64, "450000 100000", 2),
    ],
)
def test_a_new_cluster_has_api_processes_for_the_machine(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, cores: int | None, quota: str | None, apis: int
) -> None:
    if quota is not None:
        (tmp_path / "cpu.max").write_text(f"{quota}\n")
    monkeypatch.setattr(machine, "_cgroup_folders", lambda _controller: [tmp_path])
    monkeypatch.setattr(machine, "memory_bytes", lambda: 256 * GIB)
    monkeypatch.setattr(os, "process_cpu_count", lambda: cores)
    assert HostSpec(folders=(), members=5, port=0).shape() == ClusterOptions(members=5, port=0, apis=apis)
    assert HostSpec(folders=(), apis=3).shape() == ClusterOptions(apis=3)


@pytest.mark.exhaustive
def test_every_command_has_a_help_text() -> None:
    runner = CliRunner()
    commands = main.list_commands(click.Context(main))
    assert {"init", "up", "down", "status", "bucket", "put", "get", "cp", "ls", "rm", "stat", "user"} <= set(commands)
    for name in commands:
        shown = runner.invoke(main, [name, "--help"])
        assert shown.exit_code == 0
        assert shown.output.startswith("Usage: ")
    assert runner.invoke(main, ["up", "--members", "2"]).exit_code == 2


@pytest.mark.parametrize("command", [["down"], ["status"], ["ls"], ["get", "a/b", "-"]])
def test_commands_on_a_folder_without_a_cluster_change_nothing(command: list[str], tmp_path: Path) -> None:
    done = CliRunner().invoke(main, command, env={"TRILITH_DIR": str(tmp_path / "none"), "AWS_ENDPOINT_URL": ""})
    assert done.exit_code == (0 if command == ["down"] else 5)
    assert list(tmp_path.iterdir()) == []


def test_a_cluster_without_an_api_process_or_its_keys_is_not_started(tmp_path: Path) -> None:
    member = MemberConfig(name="meta-1", slot=1, incarnation="00" * 16, listen="unix:run/m", directory="meta-1")
    config = Config(format=1, cluster_id="c", member=(member,), base=str(tmp_path))
    with pytest.raises(Refused, match=r"no \[\[api\]\] process"):
        foreground.check_host_can_start(config, config)
    served = msgspec.structs.replace(config, api=(ApiConfig(name="api-1"),))
    with pytest.raises(Refused, match=r"credentials\.json cannot be read"):
        foreground.check_host_can_start(served, served)
    make_root_key_file(tmp_path / "credentials.json")
    with pytest.raises(Refused, match=r"cluster\.key is missing"):
        foreground.check_host_can_start(served, served)
    make_cluster_key(tmp_path / "cluster.key")
    foreground.check_host_can_start(served, served)
