"""`trilith metrics`: the targets and the token of the scrape configuration, and the links of the alerts."""

import socket
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner, Result

from api.cli.main import main
from api.cli.monitoring import commands
from api.cli.monitoring.commands import find_scrape_targets, unreachable_scrape_targets
from api.host.joining.invitation import config_for_joining_host
from api.operator.admin.hosts.locations import MemberLocation
from api.operator.metrics.token import derive_metrics_tokens
from api.operator.schema import ChunkdFacts, MemberFacts
from cluster.config import FILE_NAME, ApiConfig, ChunkdConfig, Config, MemberConfig, TcpAddress, dump, load
from cluster.identity import make_cluster_key, make_root_key_file, read_token
from cluster.local import hosts
from cluster.local.endpoints import Endpoints, write_endpoints
from cluster.ports import listens_on_all_addresses
from tests.api.cli.status_facts import facts_of

HOSTS = ("192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4")
"""They are only compared; nothing connects to them."""

MEMBERS = [facts_of(MemberFacts, name=f"meta-{number}", host=host) for number, host in enumerate(HOSTS[:3], 1)]
CHUNKDS = [facts_of(ChunkdFacts, name=f"chunk-{number}", host=host) for number, host in enumerate(HOSTS, 1)]


@pytest.fixture
def second_host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Config:
    """The configuration that `join` writes on the second host, which this machine then is."""
    for module in (hosts, commands):
        monkeypatch.setattr(module, "is_this_host", lambda name: name == HOSTS[1])
    members = tuple(
        MemberConfig(name=f"meta-{slot}", slot=slot, incarnation="1", listen=f"tcp:{HOSTS[0]}:901{slot}", directory="m")
        for slot in (1, 2, 3)
    )
    first = Config(format=1, cluster_id="c", member=members, api=(ApiConfig(name="api-1"),), base=str(tmp_path))
    (tmp_path / "tls").mkdir()
    (tmp_path / "tls" / "api-2.key").touch()
    return config_for_joining_host(
        first, HOSTS[1], 2, [MemberLocation(one.name, TcpAddress(one.host, 9011)) for one in MEMBERS]
    )


@pytest.mark.parametrize("is_open", [False, True])
def test_each_host_of_a_member_or_a_disk_is_a_target(second_host: Config, is_open: bool) -> None:
    found = find_scrape_targets(second_host, MEMBERS + CHUNKDS, "127.0.0.1:9001", is_open=is_open)
    assert found == ["192.0.2.2:9001", "192.0.2.1:9001", "192.0.2.3:9001", "192.0.2.4:9001"]


@pytest.mark.parametrize(("is_open", "target"), [(False, "127.0.0.1:9001"), (True, "192.0.2.2:9001")])
def test_a_single_host_is_named_by_its_address_if_its_port_is_open(
    second_host: Config, is_open: bool, target: str
) -> None:
    alone = [MEMBERS[1], CHUNKDS[1]]
    assert find_scrape_targets(second_host, alone, "127.0.0.1:9001", is_open=is_open) == [target]


def test_a_cluster_set_up_by_hand_has_the_configured_apis_and_those_of_joined_hosts(second_host: Config) -> None:
    apis = (
        ApiConfig(name="api-2", operator_listen="127.0.0.1:0"),
        ApiConfig(name="api-5", operator_listen="127.0.0.1:0", host=HOSTS[1]),
        ApiConfig(name="api-3", operator_listen="0.0.0.0:9003", host=HOSTS[2]),
    )
    chunkds = tuple(
        ChunkdConfig(name=node.name, disk_id="1", listen=f"tcp:{node.host}:9010", directory="c", zone="z")
        for node in CHUNKDS[:3]
    )
    config = msgspec.structs.replace(second_host, api=apis, chunkd=chunkds)
    found = find_scrape_targets(config, MEMBERS + CHUNKDS, "127.0.0.1:7001", is_open=False)
    assert found == ["192.0.2.2:7001", "192.0.2.3:9003", "192.0.2.4:7001"]  # the first host has no API


@pytest.mark.parametrize(("host", "is_open"), [("127.0.0.1", False), ("0.0.0.0", True)])
def test_it_is_known_where_a_port_listens(host: str, is_open: bool) -> None:
    with socket.create_server((host, 0)) as server:
        port = server.getsockname()[1]
        assert listens_on_all_addresses(port) == is_open
        assert unreachable_scrape_targets([f"127.0.0.1:{port}"]) == []


@pytest.fixture
def closed_port() -> Iterator[str]:
    """An address of ours that refuses connections."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{held.getsockname()[1]}"


def cluster_in(folder: Path, operator: str, listen: str = "unix:m") -> None:
    """The folder of a cluster whose API does not respond."""
    member = MemberConfig(name="meta-1", slot=1, incarnation="1", listen=listen, directory="m")
    config = Config(format=1, cluster_id="c", member=(member,), api=(ApiConfig(name="api-1"),))
    (folder / FILE_NAME).write_text(dump(config))
    make_root_key_file(folder / "credentials.json")
    make_cluster_key(folder / "cluster.key")
    write_endpoints(folder, Endpoints(object=f"http://{operator}", operator=f"http://{operator}"))


def scrape_config(folder: Path) -> Result:
    return CliRunner().invoke(main, ["metrics", "scrape-config", "--dir", str(folder)])


@pytest.mark.parametrize("listen", ["unix:m", "tcp:127.0.0.1:0"])
def test_the_token_is_created_once_and_obstacles_are_reported(tmp_path: Path, closed_port: str, listen: str) -> None:
    cluster_in(tmp_path, closed_port, listen)
    done = scrape_config(tmp_path)
    assert done.exit_code == 0, done.output
    assert f'- targets: ["{closed_port}"]' in done.stdout
    assert f'credentials_file: "{tmp_path}/metrics.token"' in done.stdout
    for message in (f"created {tmp_path}/metrics.token", "listens on loopback only", "hosts may be missing"):
        assert message in done.stderr
    assert unreachable_scrape_targets([closed_port]) == [closed_port]
    token = read_token(tmp_path / "metrics.token")
    again = scrape_config(tmp_path)
    assert again.stdout == done.stdout
    assert "metrics.token" not in again.stderr
    assert read_token(tmp_path / "metrics.token") == token
    assert token not in done.output


def test_only_a_derived_token_follows_the_cluster_key(tmp_path: Path, closed_port: str) -> None:
    cluster_in(tmp_path, closed_port, "tcp:127.0.0.1:0")
    config, file = load(tmp_path / FILE_NAME), tmp_path / "metrics.token"
    scrape_config(tmp_path)
    [first] = derive_metrics_tokens(config)
    assert read_token(file) == first
    file.chmod(0o640)
    (tmp_path / "cluster.key").unlink()
    make_cluster_key(tmp_path / "cluster.key")
    assert f"renewed {file}" in scrape_config(tmp_path).stderr
    assert [read_token(file)] == derive_metrics_tokens(config) != [first]
    assert file.stat().st_mode & 0o777 == 0o640
    file.write_text("x" * 40)
    assert scrape_config(tmp_path).exit_code == 0
    assert read_token(file) == "x" * 40


def test_a_token_that_others_can_read_is_refused(tmp_path: Path, closed_port: str) -> None:
    cluster_in(tmp_path, closed_port)
    (tmp_path / "metrics.token").write_text("x" * 40)
    (tmp_path / "metrics.token").chmod(0o644)
    done = scrape_config(tmp_path)
    assert (done.exit_code, done.stdout) == (1, "")
    assert "BadToken" in done.stderr


@pytest.mark.parametrize("docs", ["https://docs.example.com/trilith", "https://docs.example.com/trilith/"])
def test_alerts_link_the_given_documentation(docs: str) -> None:
    done = CliRunner().invoke(main, ["metrics", "alerts", "--docs", docs])
    assert "runbook_url: https://docs.example.com/trilith/run/troubleshooting.md#the-quorum-is-lost\n" in done.stdout
    assert "runbook_url: docs/" not in done.stdout


def test_the_dashboard_has_only_expressions_of_the_chosen_cluster() -> None:
    panels = msgspec.json.decode(CliRunner().invoke(main, ["metrics", "dashboard"]).stdout)["panels"]
    expressions = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    assert len(expressions) > 30
    assert all(one.count("trilith_") == one.count('{job="$job"') for one in expressions)
