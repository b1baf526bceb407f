"""`trilith metrics`: the targets and the token of the scrape configuration, and the links of the alerts."""

from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from cluster.cli.main import main
from cluster.config import FILE_NAME, ApiConfig, Config, MemberConfig, dump
from cluster.identity import read_token
from cluster.local.endpoints import Endpoints, write_endpoints


def cluster_in(folder: Path, *apis: ApiConfig, operator: str = "http://127.0.0.1:7001") -> None:
    """The folder of a running cluster, as far as the command reads it."""
    member = MemberConfig(name="meta-1", slot=1, incarnation="1", listen="unix:m", directory="m")
    (folder / FILE_NAME).write_text(dump(Config(format=1, cluster_id="c", member=(member,), api=apis)))
    write_endpoints(folder, Endpoints(object="http://127.0.0.1:7000", operator=operator))


def test_each_operator_port_is_a_target_once(tmp_path: Path) -> None:
    cluster_in(
        tmp_path,
        ApiConfig(name="api-1", operator_listen="127.0.0.1:0"),
        ApiConfig(name="api-2", operator_listen="127.0.0.1:0"),
        ApiConfig(name="api-3", operator_listen="0.0.0.0:9001", host="192.0.2.3"),
        ApiConfig(name="api-4", operator_listen="192.0.2.4:9001", host="192.0.2.4"),
    )
    done = CliRunner().invoke(main, ["metrics", "scrape-config", "--dir", str(tmp_path)])
    assert done.exit_code == 0, done.output
    assert '- targets: ["127.0.0.1:7001", "192.0.2.3:9001", "192.0.2.4:9001"]' in done.stdout
    assert f'credentials_file: "{tmp_path}/metrics.token"' in done.stdout
    assert f"created {tmp_path}/metrics.token" in done.stderr
    token = read_token(tmp_path / "metrics.token")
    again = CliRunner().invoke(main, ["metrics", "scrape-config", "--dir", str(tmp_path)])
    assert (again.stdout, again.stderr) == (done.stdout, "")
    assert read_token(tmp_path / "metrics.token") == token
    assert token not in done.output


def test_a_token_that_others_can_read_is_refused(tmp_path: Path) -> None:
    cluster_in(tmp_path, ApiConfig(name="api-1"))
    (tmp_path / "metrics.token").write_text("x" * 40)
    (tmp_path / "metrics.token").chmod(0o644)
    done = CliRunner().invoke(main, ["metrics", "scrape-config", "--dir", str(tmp_path)])
    assert (done.exit_code, done.stdout) == (1, "")
    assert "BadToken" in done.stderr


@pytest.mark.parametrize("docs", ["https://docs.example.com/trilith", "https://docs.example.com/trilith/"])
def test_alerts_link_the_given_documentation(docs: str) -> None:
    done = CliRunner().invoke(main, ["metrics", "alerts", "--docs", docs])
    assert "runbook_url: https://docs.example.com/trilith/runbook.md#the-quorum-is-lost\n" in done.stdout
    assert "runbook_url: docs/" not in done.stdout


def test_the_dashboard_has_only_expressions_of_the_chosen_cluster() -> None:
    panels = msgspec.json.decode(CliRunner().invoke(main, ["metrics", "dashboard"]).stdout)["panels"]
    expressions = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    assert len(expressions) > 30
    assert all(one.count("trilith_") == one.count('{job="$job"') for one in expressions)
