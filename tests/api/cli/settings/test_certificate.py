"""`trilith certificate` on a cluster of one machine."""

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from api.cli.main import main
from cluster.config import FILE_NAME, ApiConfig, dump, load
from cluster.identity import make_self_signed_certificate
from tests.chunkd.daemon import make_config


def configure(folder, **api):
    (folder / FILE_NAME).write_text(dump(replace(make_config(folder), api=(ApiConfig(name="api-1", **api),))))


def run(folder, *arguments):
    return CliRunner().invoke(main, ["certificate", *map(str, arguments), "--dir", str(folder)])


@pytest.fixture
def own(tmp_path):
    """The files of an operator's certificate and key."""
    files = tmp_path / "chain.pem", tmp_path / "key.pem"
    for file, content in zip(files, make_self_signed_certificate("own.example"), strict=True):
        file.write_bytes(content)
    return files


def test_the_cluster_issues_a_certificate_and_keeps_its_ca_until_told(tmp_path):
    configure(tmp_path)
    assert "has no certificate" in run(tmp_path, "list").stderr
    assert "names    a.example\n" in run(tmp_path, "renew", "a.example").stdout
    assert load(tmp_path / FILE_NAME).s3.public_listen == "0.0.0.0"
    ca_cert = (tmp_path / "tls/public-ca.pem").read_bytes()
    assert "names    a.example, 192.0.2.1\n" in run(tmp_path, "renew", "192.0.2.1").stdout
    assert (tmp_path / "tls/public-ca.pem").read_bytes() == ca_cert
    assert "previous CA" not in run(tmp_path, "renew", "192.0.2.1").stderr
    assert "it is renewed automatically" in run(tmp_path, "renew").stdout
    renewed = run(tmp_path, "renew", "--new-ca")
    assert "names    a.example, 192.0.2.1\n" in renewed.stdout
    assert "Clients that trust only the previous CA" in renewed.stderr
    assert (tmp_path / "tls/public-ca.pem").read_bytes() != ca_cert


def test_an_own_certificate_replaces_that_of_each_api_and_is_not_renewed_by_mistake(tmp_path, own):
    configure(tmp_path, tls_cert="/etc/old.pem", tls_key="/etc/old.key")
    assert "issuer   CN=own.example" in run(tmp_path, "set", *own).stdout
    config = load(tmp_path / FILE_NAME)
    assert (config.api[0].tls_cert, config.api[0].tls_key) == ("tls/public.pem", "tls/public.key")
    assert not config.s3.public_listen
    assert "NoAuthority" in run(tmp_path, "renew", "a.example").stderr
    assert (tmp_path / "tls/public.pem").read_bytes() == own[0].read_bytes()


def test_a_key_that_does_not_fit_changes_nothing(tmp_path, own):
    configure(tmp_path)
    own[1].write_bytes(make_self_signed_certificate("other")[1])
    assert "BadKeys" in run(tmp_path, "set", *own).stderr
    assert not (tmp_path / "tls/public.pem").exists()
    assert not load(tmp_path / FILE_NAME).s3.public_listen
