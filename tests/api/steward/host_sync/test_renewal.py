"""Each host renews its own copy of the shared certificate for clients."""

import ssl
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from cryptography import x509

from api.steward.host_sync import sharing
from api.steward.host_sync.items import item_has_content, read_shared_item, write_shared_items
from api.steward.host_sync.sharing import renew_certificate
from cluster import identity
from cluster.config import Config
from cluster.host_files import CERTIFICATE
from cluster.identity import make_self_signed_certificate
from cluster.local import public
from tests.api.client.http_script import answering, scripted
from trilith._client.http import HttpClient
from trilith._client.settings import ConnectionSettings


async def test_a_renewed_copy_of_an_earlier_certificate_is_no_difference_between_hosts(tmp_path, monkeypatch):
    config, folder = Config(format=1, cluster_id="c", base=str(tmp_path)), tmp_path / "tls"
    with monkeypatch.context() as patch:
        patch.setattr(public, "LIFETIME_MAX", timedelta(days=20 * 365))
        public.install_or_issue_certificate(folder, public.PublicAccess("https://s3.example.com"), [])
    shared = read_shared_item(config, CERTIFICATE)
    await renew_certificate(config)
    assert read_shared_item(config, CERTIFICATE) != shared
    write_shared_items(config, {CERTIFICATE: shared})
    assert read_shared_item(config, CERTIFICATE) != shared
    assert item_has_content(config, CERTIFICATE, shared)
    public.add_certificate_names(folder, ["10.0.0.9"])
    assert not item_has_content(config, CERTIFICATE, shared)

    (folder / public.CERTIFICATE).write_bytes(foreign := make_self_signed_certificate("own.example")[0])
    await renew_certificate(config)
    assert (folder / public.CERTIFICATE).read_bytes() == foreign


def test_a_running_command_accepts_the_renewed_certificate(tmp_path):
    public.add_certificate_names(tmp_path, ["s3.example.com"])
    known = ssl.PEM_cert_to_DER_cert((tmp_path / public.CERTIFICATE).read_text())
    public.renew_certificate_dates(tmp_path)
    (tls := ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)).load_cert_chain(
        tmp_path / public.CERTIFICATE, tmp_path / public.KEY
    )
    with scripted(answering(200), tls=tls) as script:
        access = ConnectionSettings(f"https://127.0.0.1:{script.port}", "AK", "SK", certificate=known)
        with HttpClient(access) as client:
            assert client.call("GET", "/").status == 200


@pytest.mark.parametrize("year", [1970, 2090])
async def test_certificates_from_a_wrong_clock_are_valid_once_it_is_corrected(tmp_path, monkeypatch, year):
    renewal = sharing.CertificateRenewal(Config(format=1, cluster_id="c", base=str(tmp_path)))
    wrong = datetime(year, 1, 1, tzinfo=UTC)
    with monkeypatch.context() as patch:
        for module in (identity, public):
            patch.setattr(module, "datetime", SimpleNamespace(now=lambda _zone: wrong))
        patch.setattr(sharing, "time", SimpleNamespace(time=wrong.timestamp))
        public.install_or_issue_certificate(tmp_path / "tls", public.PublicAccess("https://s3.example.com"), [])
        await renewal.step()
    await renewal.step()
    for name in (public.CERTIFICATE, public.CA_CERTIFICATE):
        found = x509.load_pem_x509_certificate((tmp_path / "tls" / name).read_bytes())
        assert found.not_valid_before_utc < datetime.now(UTC) < found.not_valid_after_utc
