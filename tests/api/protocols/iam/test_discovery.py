"""The keys of an issuer are found by its discovery document, also behind a private CA and a bearer token."""

import time
from pathlib import Path

import pytest

from api.protocols.iam.sts.web_identity import WebIdentityVerifier, fetch
from cluster.config import Config, dump, load
from cluster.errors import Refused
from cluster.oidc import OidcConfig
from tests.api.protocols.iam.issuer import Issuer, running_issuer, token_of
from tests.api.whole_cluster import make_config
from tests.cluster.outside_server import server  # noqa: F401 - a fixture


async def outcome(issuer: Issuer, folder: Path, **files: str) -> str:
    """The subject of a token of the issuer, or the code of the error. `files` are relative to the folder."""
    section = OidcConfig(issuer=issuer.url, audiences=("files",), **files)
    issuers = WebIdentityVerifier(Config(format=1, cluster_id="c", oidc=(section,), base=str(folder)).oidc_issuers())
    try:
        return (await issuers.verify(token_of(issuer.url), time.time())).subject
    except Refused as error:
        return error.code


async def test_an_issuer_like_kubernetes_needs_its_ca_and_a_token(server, tmp_path: Path) -> None:  # noqa: F811
    with running_issuer(server) as issuer:
        issuer.bearer = "secret"
        (tmp_path / "token").write_text("secret\n")
        assert await outcome(issuer, tmp_path, ca_file="root.pem", token_file="token") == "ann"
        for files in (
            {"token_file": "token"},
            {"ca_file": "root.pem"},
            {"ca_file": "other.pem", "token_file": "token"},
            {"ca_file": "missing.pem", "token_file": "token"},
        ):
            assert await outcome(issuer, tmp_path, **files) == "IDPCommunicationError", files


async def test_keys_of_an_https_issuer_never_come_in_clear(server, tmp_path: Path) -> None:  # noqa: F811
    with running_issuer(server) as issuer, running_issuer() as plain:
        issuer.discovery["jwks_uri"] = plain.discovery["jwks_uri"]
        assert await outcome(plain, tmp_path) == "ann"
        assert await outcome(issuer, tmp_path, ca_file="root.pem") == "IDPCommunicationError"


@pytest.mark.parametrize("change", [{"issuer": "another"}, {"jwks_uri": None}])
async def test_a_wrong_discovery_document_is_a_failure_of_the_issuer(change: dict, tmp_path: Path) -> None:
    with running_issuer() as issuer:
        issuer.discovery |= change
        assert await outcome(issuer, tmp_path) == "IDPCommunicationError"


async def test_the_error_for_a_malformed_token_file_does_not_show_its_content(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("hidden\nvalue")
    with running_issuer() as issuer, pytest.raises(ValueError, match="must contain exactly one bearer token") as caught:
        await fetch(issuer.url, token_file=str(tmp_path / "token"))
    assert "hidden" not in str(caught.value)


def test_the_configuration_needs_the_address_of_the_keys_only_without_tls(tmp_path: Path) -> None:
    file, plain = tmp_path / "cluster.toml", dump(make_config(tmp_path))
    file.write_text(f'{plain}\n[[oidc]]\nissuer = "https://keycloak"\naudiences = ["files"]\n')
    assert "ca_file" not in dump(load(file))
    file.write_text(file.read_text().replace("https://keycloak", "http://keycloak"))
    with pytest.raises(Refused, match="jwks_url is missing"):
        load(file)
