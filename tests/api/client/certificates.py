"""Certificates without key identifiers."""

import ssl
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID


def plain_certificates(folder: Path) -> tuple[ssl.SSLContext, Path]:
    """A server context for `localhost` whose certificate has no key identifiers, and its CA's certificate file."""

    def signed(subject: str, key: ec.EllipticCurvePrivateKey, extension: x509.ExtensionType) -> x509.Certificate:
        builder = x509.CertificateBuilder().issuer_name(named("A CA")).subject_name(named(subject))
        builder = builder.not_valid_before(datetime(2020, 1, 1, tzinfo=UTC))
        builder = builder.not_valid_after(datetime(2120, 1, 1, tzinfo=UTC)).serial_number(1)
        return builder.public_key(key.public_key()).add_extension(extension, critical=True).sign(ours, hashes.SHA256())

    def named(name: str) -> x509.Name:
        return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])

    ours, its = ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP256R1())
    ca_cert, both = folder / "ca.pem", folder / "both.pem"
    made = signed("A CA", ours, x509.BasicConstraints(ca=True, path_length=None))
    ca_cert.write_bytes(made.public_bytes(Encoding.PEM))
    shown = signed("localhost", its, x509.SubjectAlternativeName([x509.DNSName("localhost")]))
    private = its.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    both.write_bytes(shown.public_bytes(Encoding.PEM) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(both)
    return context, ca_cert
