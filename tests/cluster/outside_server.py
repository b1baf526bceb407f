"""The TLS context of a server outside the cluster."""

import os
import ssl
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

VARIABLES = ("SSL_CERT_FILE", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE")


@pytest.fixture
def server(tmp_path, monkeypatch):
    """A server context for `localhost`. Its chain, `root.pem` and `middle.pem`, has no key identifiers or usages."""
    for name in os.environ:
        if name in VARIABLES or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("root", "middle", "leaf", "other")}
    ca_cert = x509.BasicConstraints(ca=True, path_length=None)
    for name, issuer in (("root", "root"), ("middle", "root"), ("leaf", "middle"), ("other", "other")):
        names = [x509.Name.from_rfc4514_string(f"CN={each}") for each in (issuer, name)]
        times = datetime(2020, 1, 1, tzinfo=UTC), datetime(2120, 1, 1, tzinfo=UTC)
        extension = x509.SubjectAlternativeName([x509.DNSName("localhost")]) if name == "leaf" else ca_cert
        builder = x509.CertificateBuilder(*names, keys[name].public_key(), 1, *times).add_extension(extension, False)
        (tmp_path / f"{name}.pem").write_bytes(builder.sign(keys[issuer], hashes.SHA256()).public_bytes(Encoding.PEM))
    chain = (tmp_path / "leaf.pem").read_bytes() + (tmp_path / "middle.pem").read_bytes()
    (tmp_path / "server").write_bytes(
        chain + keys["leaf"].private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "server")
    return context
