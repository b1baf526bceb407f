"""Which cluster a command connects to, with which keys; no key is sent to another cluster."""

import ssl
from pathlib import Path

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.client import endpoint as access
from api.client import known_clusters
from cluster.config import FILE_NAME, load
from cluster.errors import Refused, Unavailable
from cluster.identity import make_ca, make_node_certificate
from cluster.local.endpoints import ENDPOINTS_FILE, Endpoints, read_endpoints, write_endpoints
from tests.api.client.cluster_folder import make_folder
from tests.api.refusals import raises_code

NAMES = (
    "TRILITH_DIR",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_CA_BUNDLE",
    "AWS_PROFILE",
    "AWS_CONFIG_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
)


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in NAMES:
        monkeypatch.delenv(name, raising=False)
    monkeypatch.chdir(tmp_path)


def keys_in_environment(monkeypatch: pytest.MonkeyPatch, access_key: str = "AK", secret_key: str = "SK") -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", access_key)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", secret_key)


def test_the_option_precedes_the_environment_and_the_default_folder(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    make_folder(tmp_path / "data")
    make_folder(tmp_path / "other", credentials="root.json")
    make_folder(tmp_path / "third")
    secrets = {access.find_connection_settings(None, None).secret_key}
    monkeypatch.setenv("TRILITH_DIR", "other")
    secrets.add(access.find_connection_settings(None, None).secret_key)
    secrets.add(access.find_connection_settings("third", None).secret_key)
    assert len(secrets) == 3
    assert access.find_connection_settings("third", None).endpoint == "http://127.0.0.1:9000"
    assert access.find_connection_settings("third", None, operator=True).endpoint == "http://127.0.0.1:9001"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("url", "is_own"),
    [
        ("http://127.0.0.1:9000", True),
        ("http://localhost:9000/", True),
        ("http://s3.localhost:9000", True),
        ("https://s3.example.com:443", True),
        ("http://127.0.0.1:9100", False),
        ("http://store.example", False),
        ("no url", False),
    ],
)
@pytest.mark.parametrize("folder", ["data", "elsewhere"])
def test_exported_keys_win_if_the_exported_endpoint_is_that_of_the_local_cluster(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, folder: str, url: str, is_own: bool
) -> None:
    with (make_folder(tmp_path / folder) / FILE_NAME).open("a") as file:
        file.write('[s3]\npublic_url = "https://s3.example.com"\n')
    monkeypatch.setenv("TRILITH_DIR", "" if folder == "data" else folder)
    monkeypatch.setenv("AWS_ENDPOINT_URL", url)
    root = access.find_connection_settings(None, None).access_key
    keys_in_environment(monkeypatch)
    found = access.find_connection_settings(None, None)
    assert (found.endpoint, found.access_key) == ("http://127.0.0.1:9000", "AK" if is_own else root)
    assert (
        access.find_connection_settings(folder, None).access_key
        == access.find_connection_settings(None, None, operator=True).access_key
        == root
    )


def test_an_endpoint_needs_keys_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    with raises_code(Refused, "NoKeys", match="AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY"):
        access.find_connection_settings(None, "http://h:9000")
    keys_in_environment(monkeypatch)
    monkeypatch.setenv("AWS_CA_BUNDLE", "/ca.pem")
    assert access.find_connection_settings(None, "https://h/") == access.ConnectionSettings(
        "https://h", "AK", "SK", "/ca.pem"
    )


def test_without_a_local_cluster_the_endpoint_of_the_environment_is_used(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://a:9000")
    with pytest.raises(Refused, match=r"AWS_ENDPOINT_URL needs the keys.*trilith user add"):
        access.find_connection_settings(None, None)
    keys_in_environment(monkeypatch)
    assert access.find_connection_settings(None, None) == access.ConnectionSettings(
        "http://a:9000", "AK", "SK", confirmed=False
    )
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "http://b:9000")
    assert access.find_connection_settings(None, None).endpoint == "http://b:9000"
    assert access.find_connection_settings(None, None, operator=True) == access.ConnectionSettings(
        "http://b:9000", "AK", "SK", confirmed=False
    )
    with pytest.raises(Unavailable, match="trilith up"):  # a folder decides
        access.find_connection_settings("none", None)


def test_a_named_profile_has_the_endpoint_and_the_keys(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".aws").mkdir()
    (tmp_path / ".aws" / "config").write_text(
        "[default]\nendpoint_url = http://d\n[profile p]\nendpoint_url = http://p\naws_access_key_id = OLD\n"
    )
    (tmp_path / ".aws" / "credentials").write_text(
        "[default]\naws_access_key_id = D\naws_secret_access_key = S%D\n[p]\naws_access_key_id = P\n"
        "aws_secret_access_key = SP\n"
    )
    with pytest.raises(Unavailable, match="trilith up data"):
        access.find_connection_settings(None, None)  # the profile `default` is not used unless it is named
    for name, found in (("p", ("http://p", "P", "SP")), ("default", ("http://d", "D", "S%D"))):
        monkeypatch.setenv("AWS_PROFILE", name)
        assert access.find_connection_settings(None, None) == access.ConnectionSettings(*found, confirmed=False)
    keys_in_environment(monkeypatch)
    assert access.find_connection_settings(None, None).access_key == "AK"
    monkeypatch.setenv("AWS_PROFILE", "none")
    with pytest.raises(Refused, match="no profile 'none'"):
        access.find_connection_settings(None, None)
    (tmp_path / ".aws" / "credentials").write_text("aws_secret_access_key = SP\n")
    with pytest.raises(Refused, match="not a valid AWS profile file") as raised:
        access.find_connection_settings(None, None)
    assert "SP" not in raised.value.message


def test_a_folder_and_an_endpoint_together_are_refused() -> None:
    with pytest.raises(Refused, match="one of them"):
        access.find_connection_settings("d", "http://h")


@pytest.mark.parametrize(
    "endpoint",
    [
        "",
        "h:9000",
        "ftp://h",
        "http://",
        "http://h:x",
        "http://h:70000",
        "http://h/base",
        "http://AK:SK@h",
        "http://h?a",
    ],
)
def test_an_invalid_endpoint_is_refused(monkeypatch: pytest.MonkeyPatch, endpoint: str) -> None:
    keys_in_environment(monkeypatch)
    with raises_code(Refused, "BadEndpoint"):
        access.find_connection_settings(None, endpoint)


@pytest.mark.parametrize("secret", ["secret\n", "secret ", "sec\tret"])
def test_keys_that_are_invalid_in_a_header_are_refused_and_not_shown(
    monkeypatch: pytest.MonkeyPatch, secret: str
) -> None:
    keys_in_environment(monkeypatch, secret_key=secret)
    with pytest.raises(Refused) as raised:
        access.find_connection_settings(None, "http://h")
    assert secret not in raised.value.message
    assert raised.value.code == "NoKeys"


def test_the_secret_key_is_not_in_the_repr() -> None:
    assert "SK" not in repr(access.ConnectionSettings("http://h", "AK", "SK"))


def test_credentials_readable_by_others_are_refused(tmp_path: Path) -> None:
    folder = make_folder(tmp_path / "data")
    (folder / "credentials.json").chmod(0o644)
    with pytest.raises(Refused, match="0600"):
        access.find_connection_settings(None, None)


def test_a_cluster_with_tls_is_identified_by_the_first_certificate_of_its_file(tmp_path: Path) -> None:
    make_ca(tmp_path, "c")
    make_node_certificate(tmp_path, "api-1")
    first = (tmp_path / "api-1.pem").read_text()
    chain = tmp_path / "chain.pem"
    chain.write_text("text before\n" + first + (tmp_path / "ca.pem").read_text())
    folder = make_folder(tmp_path / "data", scheme="https", cert=str(chain))
    assert access.find_connection_settings(None, None).certificate == ssl.PEM_cert_to_DER_cert(first)
    chain.write_text("no certificate")
    with pytest.raises(Refused, match="does not contain a certificate"):
        access.local_root_connection_settings(load(folder / FILE_NAME), "https://127.0.0.1")


def test_an_invalid_endpoints_file_is_refused(tmp_path: Path) -> None:
    endpoints = Endpoints(object="http://a", operator="http://b")
    write_endpoints(tmp_path, endpoints)
    assert read_endpoints(tmp_path) == endpoints
    assert [path.name for path in tmp_path.iterdir()] == [ENDPOINTS_FILE]
    for text in ("", "{}", "\xff"):
        (tmp_path / ENDPOINTS_FILE).write_text(text, encoding="latin-1")
        with pytest.raises(Refused, match="trilith up"):
            read_endpoints(tmp_path)


def test_the_only_started_cluster_is_found_and_a_choice_is_never_guessed(tmp_path: Path, monkeypatch) -> None:
    one, two = make_folder(tmp_path / "one"), make_folder(tmp_path / "two")
    for _ in range(2):
        known_clusters.remember_cluster(Path("one"))
    assert access.find_connection_settings(None, None).directory == one
    (one / ENDPOINTS_FILE).unlink()
    said = CliRunner().invoke(main, ["ls"]).stderr
    assert (said.count(f"using the cluster in {one} "), f"`trilith up {one}`" in said) == (1, True)
    assert "runs in data\n" in (said := CliRunner().invoke(main, ["down"]).stderr)
    assert "to stop the cluster that you started in another folder" in said
    assert f" down {one}`" in said

    known_clusters.remember_cluster(two)
    with pytest.raises(Refused, match=f"add --dir {one} or --dir {two}"):
        access.find_connection_settings(None, None)
    with monkeypatch.context() as patch:
        patch.setattr("api.client.endpoint.read_pid", lambda file: 1 if two in file.parents else None)
        assert access.find_connection_settings(None, None).directory == two  # only this one is running
    (one / FILE_NAME).unlink()
    assert access.find_connection_settings(None, None).directory == two

    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.setenv(name, "exported")
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")
    assert access.find_connection_settings(None, None).endpoint == "http://127.0.0.1:1"
    make_folder(tmp_path / "data")
    assert access.find_connection_settings(None, None, operator=True).directory == Path("data")


def test_the_root_key_replaces_an_exported_one_only_on_request(tmp_path: Path, monkeypatch) -> None:
    make_folder(tmp_path / "data")
    root = access.find_connection_settings(None, None).access_key
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", root)
    assert access.find_connection_settings(None, None).access_key == root
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "ANN")
    with raises_code(Refused, "TwoKeys", match="add --endpoint http://127.0.0.1:9000; to use the root key, add --dir"):
        access.find_connection_settings(None, None)
    assert access.find_connection_settings("data", None).access_key == root
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:1")  # the key belongs to another store
    assert access.find_connection_settings(None, None).access_key == root
