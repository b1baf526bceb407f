"""The search in the logs, and `trilith logs` and `trilith report` over it."""

import json
from pathlib import Path

import msgspec
import pytest
import trio
from click.testing import CliRunner

from api.cli.main import main
from cluster.config import Config
from cluster.local import log_search
from cluster.local.log_search import HostLog, LogFilter, search_logs
from cluster.local.role_logs import rotate_log_if_large
from metaraft.protocol.messages import Method
from tests.api.operator.status.watched import watched
from tests.polling import TIMEOUT_S


def log(base, process, second, event, level="info", **fields):
    Path(base, "run").mkdir(exist_ok=True)
    line = {"event": event, "level": level, **fields, "time": f"2026-03-01T09:30:{second:02}.000000Z"}
    with Path(base, "run", f"{process}.log").open("ab") as file:
        file.write((msgspec.json.encode(line) if level else event) + b"\n")


@pytest.mark.parametrize("block_bytes", [100, 170, 10_000])
def test_lines_are_merged_filtered_and_followed_over_a_rotation(tmp_path, monkeypatch, block_bytes):
    def events(**wanted):
        return " ".join(line.event for line in search_logs(config, LogFilter(**wanted)).lines)

    monkeypatch.setattr(log_search, "_BLOCK_BYTES", block_bytes)
    config = Config(format=1, cluster_id="", base=str(tmp_path))
    log(tmp_path, "api-1", 1, "a")
    log(tmp_path, "meta-1", 2, "b", "warning")
    log(tmp_path, "api-1", 3, "request", id="77")
    ends = search_logs(config, LogFilter()).ends
    log(tmp_path, "api-1", 4, b"crash\xff", None)
    log(tmp_path, "api-1", 5, "c")
    rotate_log_if_large(tmp_path / "run/api-1.log", 0)
    log(tmp_path, "api-1", 6, "d", "critical")
    assert events() == "a b crash\ufffd c d"
    assert events(after=ends, requests=True) == events(since="2026-03-01T09:30:04.000") == "crash\ufffd c d"
    assert events(level="warning") == "b crash\ufffd d"
    assert [events(limit=2), events(text="77"), events(process="meta-1"), events(process="../x")] == [
        "c d",
        "request",
        "b",
        "",
    ]
    assert [search_logs(config, LogFilter(limit)).more for limit in (4, 5)] == [True, False]


@pytest.mark.parametrize("encode", [msgspec.json.encode, lambda line: json.dumps(line).encode()])
def test_a_text_matches_a_line_as_it_is_shown(tmp_path, encode):
    def events(text):
        return "".join(line.event for line in search_logs(config, LogFilter(text=text)).lines)

    config, lines = Config(format=1, cluster_id="", base=str(tmp_path)), {"a": ("PUT", 403), "b": ("GET", 200)}
    (tmp_path / "run").mkdir()
    with (tmp_path / "run/api-1.log").open("wb") as file:
        for event, (method, status) in lines.items():
            fields = {"method": method, "status": status, "bytes": 403, "reason": f'no "caf\u00e9" at x={event}'}
            file.write(encode({"event": event, "level": "info", "time": "2026-03-01T09:30:00Z", **fields}) + b"\n")
    assert events("403") == events("caf\u00e9") == events('reason=no "caf') == "ab"
    assert events("status=403") == events("status=4  method=PUT") == events('method="PUT"') == events("x=a") == "a"
    assert events("status=403 method=GET") == events("status=(") == ""


async def test_the_command_gets_the_logs_and_each_node_passes_them_on():
    async with watched(members=1, chunkds=1) as w:
        apps, deadline = w.cluster.apps, trio.current_time() + TIMEOUT_S
        assert await w.run("logs") == (8, "")
        log(w.cluster.config.base, "chunk-1", 1, "odd\x1b", reason="a\nb")
        line = '2026-03-01T09:30:01.000000Z chunk-1    info    odd\\x1b reason="a\\nb"\n'
        assert await w.run("logs", "chunk-1", "--since", "2026-03-01T09:30:01Z") == (0, line)
        assert line in (await w.run("report", "-"))[1]
        for sent in (
            await apps.nodes.up()[0].logs(b"{}", deadline=deadline),
            await apps.meta.channel(1).call(Method.LOGS, b"{}", deadline=deadline),
        ):
            assert len(msgspec.json.decode(sent, type=HostLog).lines) == 1
        for query in (
            "limit=0",
            "level=x",
            "cursor=1",
            "written_after=x",
            "written_after=0001-01-01T00:00%2B23:00",
            "host=x",
            "process=x",
            "after=1",
        ):
            assert (await w.cluster.call("GET", f"/logs?{query}", app=apps.operator)).status in (400, 404), query


def test_the_report_of_a_stopped_cluster_has_its_logs_and_no_secret(tmp_path):
    folder, file = tmp_path / "c", tmp_path / "report"
    assert CliRunner().invoke(main, ["init", str(folder), "--members=1", "--chunkds=1"]).exit_code == 0
    with (folder / "cluster.toml").open("a") as settings:
        settings.write('[alerts]\nwebhook = "https://chat.example/s3cret"\n[ldap]\nbind_password = "s3cret"\n')
    log(folder, "api-1", 1, "failed", "error", reason="amqp://ann:s3@cret@mq.example/s3cret?s3cret: refused")
    log(folder, "api-1", 2, "request", path="/files/s3cret")
    assert CliRunner().invoke(main, ["report", str(file), "--dir", str(folder)]).exit_code == 8
    text, root = file.read_text(), json.loads((folder / "credentials.json").read_text())
    assert all(part in text for part in ("lacks the status", "amqp://mq.example: refused", '"chunk-1"'))
    assert not [
        one for one in ("s3cret", "cret@", root["secret_key"], (folder / "cluster.key").read_text()[:32]) if one in text
    ]
    assert CliRunner().invoke(main, ["report", str(file), "--dir", str(folder)]).exit_code not in (0, 8)


def test_the_audit_log_is_searched_like_the_other_logs(tmp_path):
    config = Config(format=1, cluster_id="", base=str(tmp_path))
    assert search_logs(config, LogFilter(audit=True)) == HostLog(audit=True)
    lines = [
        {"time": "2026-03-01T09:30:00.000Z", "method": "PUT", "status": one, "action": "s3:PutObject"}
        for one in (200, 403)
    ]
    (tmp_path / "audit").mkdir()
    (tmp_path / "audit/api-1.jsonl").write_bytes(b"".join(msgspec.json.encode(line) + b"\n" for line in lines))
    found = search_logs(config, LogFilter(audit=True)).lines
    assert [(one.process, one.event, one.level) for one in found] == [
        ("api-1", "s3:PutObject", level) for level in ("info", "warning")
    ]
