"""A file of shared settings owns its sections of `cluster.toml`, and no others."""

import pytest
from msgspec.structs import replace

from api.host.joining.settings import apply_settings
from cluster.config import FILE_NAME, Config, MemberConfig, MetricsConfig, dump, load
from cluster.errors import Refused, Unavailable
from cluster.host_files import APPLIED_SETTINGS_FILE
from cluster.local.sections import edit_config

MEMBER = MemberConfig(name="meta-1", slot=1, incarnation="00" * 16, listen="unix:run/m", directory="meta-1")
OWN = Config(format=1, cluster_id="c", member=(MEMBER,), metrics=MetricsConfig(buckets=("by-hand",)))
ISSUER = '[[oidc]]\nissuer = "https://id.example"\njwks_url = "https://id.example/keys"\naudiences = ["s3"]\n'


def applied(folder, text):
    (folder / "shared.toml").write_text(text)
    apply_settings(folder, folder / "shared.toml")
    return load(folder / FILE_NAME)


def test_sections_come_and_go_with_the_file(tmp_path):
    (tmp_path / FILE_NAME).write_text(original := f"{dump(OWN)}# a comment\n")
    before = applied(tmp_path, "")
    assert (tmp_path / FILE_NAME).read_text() == original
    changed = applied(tmp_path, f'copies = 2\n[s3]\ntrusted_proxies = ["10.0.0.0/8"]\n{ISSUER}')
    assert (changed.copies, changed.s3.trusted_proxies, len(changed.oidc)) == (2, ("10.0.0.0/8",), 1)
    assert changed.metrics.buckets == ("by-hand",)
    assert applied(tmp_path, "") == before
    assert "# a comment\n" in (tmp_path / FILE_NAME).read_text()


def test_https_stays_on_unless_the_file_names_its_keys(tmp_path):
    (tmp_path / FILE_NAME).write_text(dump(OWN))
    https = {"public_url": "https://s3.example", "public_listen": "0.0.0.0", "public_operator": True}
    before = edit_config(str(tmp_path), lambda document: document.update(s3=https)).s3
    assert applied(tmp_path, "[s3]\nsigv2 = false").s3 == replace(before, sigv2=False)
    assert applied(tmp_path, "").s3 == before
    assert applied(tmp_path, '[s3]\npublic_url = "https://other.example"').s3.public_url == "https://other.example"
    assert applied(tmp_path, "").s3 == replace(before, public_url="")


def test_only_a_changed_file_needs_free_space_on_the_drive(tmp_path):
    (tmp_path / FILE_NAME).write_text(dump(OWN))
    before = applied(tmp_path, "copies = 2")
    for name in (FILE_NAME, APPLIED_SETTINGS_FILE):
        (tmp_path / f"{name}.new").symlink_to("/dev/full")
    assert applied(tmp_path, "copies = 2") == before
    with pytest.raises(Unavailable, match=r"shared.toml cannot be stored .* No space") as raised:
        applied(tmp_path, "copies = 3")
    assert raised.value.__cause__.filename == str(tmp_path / FILE_NAME)
    assert "go back to the previous settings" in raised.value.message
    assert applied(tmp_path, "copies = 2") == before


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("[s3", "not TOML"),
        ('cluster_id = "other"', "shared settings are"),
        ("[s3]\ntrusted_proxy = []", "did you mean 'trusted_proxies'"),
        ('[s3]\ntrusted_proxies = ["ingress"]', "not an IP address or a network"),
    ],
)
def test_a_wrong_file_is_named_and_changes_nothing(tmp_path, text, says):
    (tmp_path / FILE_NAME).write_text(dump(OWN))
    with pytest.raises(Refused, match=f"shared.toml.*{says}"):
        applied(tmp_path, text)
    assert (tmp_path / FILE_NAME).read_text() == dump(OWN)
