"""Every connection to an outside service accepts a private CA, and only if it is trusted."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from api.protocols.iam.sts.web_identity import fetch
from api.runtime.server.audit_log import _post_to_webhook
from cluster.errors import Unavailable
from tests.api.client.http_script import answering, scripted
from tests.cluster.outside_server import VARIABLES, server
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings, settings_with_environment_keys

__all__ = ["server"]  # a fixture


def call(url, ca_file=None):
    with HttpClient(ConnectionSettings(url, "AK", "SK", ca_file), attempts=1) as client:
        client.call("GET", "/").body()


def fetch_keys(url):
    trio.run(fetch, url)


def post_audit_lines(url):
    trio.run(_post_to_webhook, url, b"{}\n")


def export_a_span(url):
    program = (
        "from cluster.tracing.exporter import SpanExporter; exporter = SpanExporter({}, 1, joins=False); "
        "exporter.end_request_span(exporter.begin_request_span('01', 'GET', ()), '01', '', 200, ''); input()"
    )
    environment = os.environ | {"OTEL_EXPORTER_OTLP_ENDPOINT": url, "OTEL_BSP_SCHEDULE_DELAY": "10"}
    root = Path(__file__).parents[2]
    return subprocess.Popen([sys.executable, "-c", program], env=environment, stdin=subprocess.PIPE, cwd=root)


@pytest.mark.sample(every=5)
@pytest.mark.parametrize("connect", [call, fetch_keys, post_audit_lines])
@pytest.mark.parametrize("variable", VARIABLES)
@pytest.mark.parametrize("trusted", ["root", "middle"])
def test_a_ca_in_a_usual_variable_is_trusted(server, tmp_path, monkeypatch, connect, variable, trusted):
    monkeypatch.setenv(variable, str(tmp_path / f"{trusted}.pem"))
    with scripted(answering(200), tls=server) as script:
        connect(f"https://localhost:{script.port}")
    assert len(script.seen) == 1


@pytest.mark.exhaustive
def test_the_collector_of_traces_may_have_a_private_ca(server, tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path / "root.pem"))
    with scripted(answering(200), tls=server) as script:
        process = export_a_span(f"https://localhost:{script.port}")
    process.communicate(b"\n")
    assert [seen.target for seen in script.seen] == ["/v1/traces"]


@pytest.mark.parametrize(
    ("host", "in_variable", "in_file"),
    [("localhost", "other", None), ("localhost", "root", "other"), ("127.0.0.1", "root", None)],
)
def test_another_ca_or_name_is_refused(server, tmp_path, monkeypatch, host, in_variable, in_file):
    monkeypatch.setenv("CURL_CA_BUNDLE", str(tmp_path / f"{in_variable}.pem"))
    with scripted(answering(200), tls=server) as script, pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        call(f"https://{host}:{script.port}", in_file and str(tmp_path / f"{in_file}.pem"))
    assert script.seen == []


def test_the_advice_about_a_private_ca_makes_the_request_succeed(server, tmp_path, monkeypatch):
    def call_from_environment(url):
        with HttpClient(settings_with_environment_keys(url, "the test"), attempts=1) as client:
            client.call("GET", "/").body()

    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "AK")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "SK")
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    with scripted(answering(200), tls=server) as script, pytest.raises(Unavailable, match="CA, set AWS_CA_BUNDLE"):
        call_from_environment(f"https://localhost:{script.port}")
    monkeypatch.setenv("AWS_CA_BUNDLE", str(tmp_path / "root.pem"))
    with scripted(answering(200), tls=server) as script:
        call_from_environment(f"https://localhost:{script.port}")
    assert len(script.seen) == 1
