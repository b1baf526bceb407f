"""Every connection to an outside service accepts a private authority, and only if it is trusted."""

import os
import ssl
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from api.client.endpoint import Access
from api.client.http import Client
from api.iam.sts.web_identity import fetch
from api.server.audit_log import _post
from cluster.errors import Unavailable
from tests.api.client.http_script import answering, scripted

VARIABLES = ("SSL_CERT_FILE", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE")


@pytest.fixture
def server(tmp_path, monkeypatch):
    """A server context for `localhost`. Its chain, `root.pem` and `middle.pem`, has no key identifiers or usages."""
    for name in os.environ:
        if name in VARIABLES or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("root", "middle", "leaf", "other")}
    authority = x509.BasicConstraints(ca=True, path_length=None)
    for name, issuer in (("root", "root"), ("middle", "root"), ("leaf", "middle"), ("other", "other")):
        names = [x509.Name.from_rfc4514_string(f"CN={each}") for each in (issuer, name)]
        times = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
        extension = x509.SubjectAlternativeName([x509.DNSName("localhost")]) if name == "leaf" else authority
        builder = x509.CertificateBuilder(*names, keys[name].public_key(), 1, *times).add_extension(extension, False)
        (tmp_path / f"{name}.pem").write_bytes(builder.sign(keys[issuer], hashes.SHA256()).public_bytes(Encoding.PEM))
    chain = (tmp_path / "leaf.pem").read_bytes() + (tmp_path / "middle.pem").read_bytes()
    (tmp_path / "server").write_bytes(
        chain + keys["leaf"].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server")
    return context


def call(url, ca_file=None):
    with Client(Access(url, "AK", "SK", ca_file), attempts=1) as client:
        client.call("GET", "/").body()


def post_audit_lines(url):
    _post(url, b"{}\n")


def export_a_span(url):
    program = (
        "from cluster.tracing.exporter import SpanExporter; exporter = SpanExporter({}, 1, joins=False); "
        "exporter.end(exporter.begin('01', 'GET', ()), '01', '', 200, ''); input()"
    )
    environment = os.environ | {"OTEL_EXPORTER_OTLP_ENDPOINT": url, "OTEL_BSP_SCHEDULE_DELAY": "10"}
    root = Path(__file__).parents[2]
    return subprocess.Popen([sys.executable, "-c", program], env=environment, stdin=subprocess.PIPE, cwd=root)


@pytest.mark.parametrize("connect", [call, fetch, post_audit_lines])
@pytest.mark.parametrize("variable", VARIABLES)
@pytest.mark.parametrize("trusted", ["root", "middle"])
def test_an_authority_in_a_usual_variable_is_trusted(server, tmp_path, monkeypatch, connect, variable, trusted):
    monkeypatch.setenv(variable, str(tmp_path / f"{trusted}.pem"))
    with scripted(answering(200), tls=server) as script:
        connect(f"https://localhost:{script.port}")
    assert len(script.seen) == 1


def test_the_collector_of_traces_may_have_a_private_authority(server, tmp_path, monkeypatch):
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CERTIFICATE", str(tmp_path / "root.pem"))
    with scripted(answering(200), tls=server) as script:
        process = export_a_span(f"https://localhost:{script.port}")
    process.communicate(b"\n")
    assert [seen.target for seen in script.seen] == ["/v1/traces"]


@pytest.mark.parametrize(
    ("host", "in_variable", "in_file"),
    [("localhost", "other", None), ("localhost", "root", "other"), ("127.0.0.1", "root", None)],
)
def test_another_authority_or_name_is_refused(server, tmp_path, monkeypatch, host, in_variable, in_file):
    monkeypatch.setenv("CURL_CA_BUNDLE", str(tmp_path / f"{in_variable}.pem"))
    with scripted(answering(200), tls=server) as script, pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        call(f"https://{host}:{script.port}", in_file and str(tmp_path / f"{in_file}.pem"))
    assert script.seen == []
