"""A certificate that was renewed is shown to the next client, and no half of one is."""

import os
import shutil
import ssl
from pathlib import Path

from api.runtime.server.certificates import ReloadingCertificate
from cluster.identity import make_ca, make_node_certificate
from cluster.local.public import CERTIFICATE, KEY, replace_ca_and_certificate


def shown(certificate: ReloadingCertificate, name: str | None = None) -> bytes:
    """The certificate that a client sees that asks for this name."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    trusting = ssl.create_default_context()
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
    client = trusting.wrap_bio(to_client, to_server, server_hostname=name)
    server = certificate.context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server, client, server):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
    found = client.getpeercert(binary_form=True)
    assert found is not None
    return found


def test_a_renewed_certificate_is_shown_once_its_key_is_there_too(tmp_path: Path) -> None:
    pairs = []
    for name in ("old", "new"):
        make_ca(tmp_path / name, "c")
        make_node_certificate(tmp_path / name, "api-1")
        pem = (tmp_path / name / "api-1.pem").read_text()
        pairs.append((pem, (tmp_path / name / "api-1.key").read_text(), ssl.PEM_cert_to_DER_cert(pem)))
    (old_pem, old_key, old), (new_pem, new_key, new) = pairs
    file, key = tmp_path / "tls.pem", tmp_path / "tls.key"
    file.write_text(old_pem)
    key.write_text(old_key)
    certificate = ReloadingCertificate(str(file), str(key))
    assert shown(certificate) == old
    file.write_text(new_pem)
    assert shown(certificate) == old  # which its key does not fit
    key.write_text(new_key)
    assert shown(certificate) == new
    file.unlink()
    assert shown(certificate) == new


def test_a_subfolder_of_minios_certificates_serves_its_names(tmp_path: Path) -> None:
    for folder, name in ((tmp_path, "main.test"), (tmp_path / "other", "*.other.test")):
        issue(folder, name)
    certificate = ReloadingCertificate(str(tmp_path / "public.crt"), str(tmp_path / "private.key"))
    assert b"other.test" in shown(certificate, "s3.Other.test")
    assert b"main.test" in shown(certificate, "unknown.test") == shown(certificate)


def issue(folder: Path, name: str) -> None:
    folder.mkdir(exist_ok=True)
    replace_ca_and_certificate(folder, [name])
    (folder / CERTIFICATE).rename(folder / "public.crt")
    (folder / KEY).rename(folder / "private.key")


def test_subfolders_are_added_renewed_with_other_names_and_removed(tmp_path: Path) -> None:
    issue(tmp_path, "main.test")
    os.utime(tmp_path, (0, 0))  # so that a change within the same clock tick is visible
    certificate = ReloadingCertificate(str(tmp_path / "public.crt"), str(tmp_path / "private.key"))
    (tmp_path / "other").mkdir()
    os.utime(tmp_path, (1, 1))
    assert b"main.test" in shown(certificate, "one.test")
    issue(tmp_path / "other", "one.test")
    assert b"one.test" in shown(certificate, "one.test")
    issue(tmp_path / "other", "two.test")
    assert b"two.test" in shown(certificate, "two.test")
    assert b"main.test" in shown(certificate, "one.test")
    shutil.rmtree(tmp_path / "other")
    assert b"main.test" in shown(certificate, "two.test")
