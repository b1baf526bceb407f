"""The certificate for clients, judged by real TLS handshakes in memory."""

import ssl
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509

from cluster.errors import Refused
from cluster.identity import load_tls_identity, make_ca, make_node_certificate, make_self_signed_certificate
from cluster.local import public
from cluster.local.public import CA_CERTIFICATE, CERTIFICATE, KEY, PublicAccess


def handshake(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> None:
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [client.wrap_bio(down, up, server_hostname=name), server.wrap_bio(up, down, server_side=True)]
    for end in ends * 3:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    assert all(end.version() for end in ends)


def serving(folder: Path) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / CERTIFICATE, folder / KEY)
    return context


def trusting(folder: Path) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=folder / CA_CERTIFICATE)


def test_an_issued_certificate_is_valid_for_the_url_the_names_and_the_hosts(tmp_path: Path) -> None:
    public.install_or_issue_certificate(
        tmp_path, PublicAccess("https://S3.example.com:9000", ("*.s3.example.com",)), ["10.0.0.1", "fd::1"]
    )
    for name in ("s3.example.com", "photos.s3.example.com", "10.0.0.1", "fd::1"):
        handshake(trusting(tmp_path), serving(tmp_path), name)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(trusting(tmp_path), serving(tmp_path), "10.0.0.2")
    assert {file.name for file in tmp_path.iterdir() if file.stat().st_mode & 0o077} == {CERTIFICATE, CA_CERTIFICATE}


def test_an_additional_host_changes_nothing_for_clients_and_a_new_ca_does(tmp_path: Path) -> None:
    public.add_certificate_names(tmp_path, ["10.0.0.1"])
    client, pin = trusting(tmp_path), public.key_pin(tmp_path)
    public.add_certificate_names(tmp_path, ["10.0.0.2"])
    for name in ("10.0.0.1", "10.0.0.2"):
        handshake(client, serving(tmp_path), name)
    assert public.key_pin(tmp_path) == pin
    previous = serving(tmp_path)
    public.replace_ca_and_certificate(tmp_path, ["10.0.0.1"])
    assert public.certificate_names(tmp_path) == ["10.0.0.1"]
    assert public.key_pin(tmp_path) != pin
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(trusting(tmp_path), previous, "10.0.0.1")


def test_a_certificate_for_clients_does_not_pass_as_that_of_a_node(tmp_path: Path) -> None:
    make_ca(tmp_path, "cluster")
    make_node_certificate(tmp_path, "meta-1", "metaraft")
    public.add_certificate_names(tmp_path, ["meta-2"])
    node = load_tls_identity(tmp_path, "cluster", "meta-1")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(node.client_context, serving(tmp_path), "meta-2")
    client = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    client.load_cert_chain(tmp_path / CERTIFICATE, tmp_path / KEY)
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(client, node.server_context, "meta-1")


def test_the_certificate_of_the_operator_replaces_the_ca(tmp_path: Path) -> None:
    certificate, key = make_self_signed_certificate("own")
    (tmp_path / "both.pem").write_bytes(key + certificate)
    (tmp_path / "other.key").write_bytes(make_self_signed_certificate("other")[1])
    folder = tmp_path / "tls"
    public.install_or_issue_certificate(folder, PublicAccess("https://a"), [])
    with pytest.raises(Refused, match="cannot be used"):
        public.install_certificate(folder, tmp_path / "both.pem", tmp_path / "other.key")
    assert public.has_own_client_facing_ca(folder)
    public.install_certificate(folder, tmp_path / "both.pem", tmp_path / "both.pem")
    assert (folder / CERTIFICATE).read_bytes() == certificate  # everybody may read this file
    assert public.read_client_facing_tls_files(folder).keys() == {CERTIFICATE, KEY}


@pytest.mark.parametrize("name", ["", "a b", "a/b", "*", "ä.example"])
def test_a_bad_name_is_refused_before_anything_is_written(tmp_path: Path, name: str) -> None:
    with pytest.raises(Refused, match="neither an IP address nor a DNS name"):
        public.add_certificate_names(tmp_path, [name])
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize("first", ["s3.example.com", "10.0.0.1"])
@pytest.mark.parametrize("name", ["example.org", "example.com", "xs3.example.com", "2001:db8::1", "240.0.0.1"])
def test_the_ca_cannot_certify_other_sites(tmp_path, first, name):
    public.add_certificate_names(tmp_path, [first])
    assert public.add_certificate_names(tmp_path, [name, "192.168.1.1"]) == [name]
    handshake(trusting(tmp_path), serving(tmp_path), "192.168.1.1")
    with pytest.raises(Refused, match=f"--new-ca {name}"):
        public.require_permitted_names(tmp_path, [name])
    public._write_certificate(tmp_path, [public._parse_general_name(name)])
    with pytest.raises(ssl.SSLCertVerificationError, match="permitted subtree violation"):
        handshake(trusting(tmp_path), serving(tmp_path), name)


@pytest.mark.parametrize(("host", "later"), [("a.dc.example.org", "b.dc.example.org"), ("2001:db8::1", "2001:db8::2")])
def test_the_neighbours_of_the_first_host_can_join(tmp_path, host, later):
    public.install_or_issue_certificate(tmp_path, PublicAccess("https://s3.example.com"), [host])
    assert public.add_certificate_names(tmp_path, [later, "*.s3.example.com"]) == []
    handshake(trusting(tmp_path), serving(tmp_path), later)


def test_a_ca_without_constraints_goes_on_certifying_any_name(tmp_path, monkeypatch):
    monkeypatch.setattr(public, "_build_name_constraints", lambda *_: public.x509.OCSPNoCheck())
    public.add_certificate_names(tmp_path, ["s3.example.com"])
    assert (public.add_certificate_names(tmp_path, ["example.org"]), public.names_permitted_by_ca(tmp_path)) == (
        [],
        None,
    )
    handshake(trusting(tmp_path), serving(tmp_path), "example.org")


@pytest.mark.parametrize(("days", "is_due"), [(20 * 365, True), (1.5, True), (100, True), (200, False), (397, False)])
def test_a_certificate_renews_itself_and_keeps_its_pin_and_ca(tmp_path, monkeypatch, days, is_due):
    with monkeypatch.context() as patch:
        patch.setattr(public, "LIFETIME_MAX", timedelta(days=days))
        public.add_certificate_names(tmp_path, ["s3.example.com"])
    client, pin, before = trusting(tmp_path), public.key_pin(tmp_path), (tmp_path / CERTIFICATE).read_bytes()
    public.renew_certificate_if_due(tmp_path)
    after = x509.load_pem_x509_certificate(pem := (tmp_path / CERTIFICATE).read_bytes())
    assert (pem != before, public.key_pin(tmp_path)) == (is_due, pin)
    assert timedelta(days=190) < after.not_valid_after_utc - after.not_valid_before_utc < timedelta(days=397)
    handshake(client, serving(tmp_path), "s3.example.com")
