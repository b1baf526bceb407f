"""A file of shared settings owns its sections of `cluster.toml`, and no others."""

import pytest

from api.cli.hosts.settings import apply_settings
from cluster.config import FILE_NAME, Config, MemberConfig, MetricsConfig, dump, load
from cluster.errors import Refused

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


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("[s3", "not TOML"),
        ('cluster_id = "other"', "shared settings are"),
        ("[s3]\ntrusted_proxy = []", "did you mean 'trusted_proxies'"),
        ('[s3]\ntrusted_proxies = ["ingress"]', "no address or network"),
    ],
)
def test_a_wrong_file_is_named_and_changes_nothing(tmp_path, text, says):
    (tmp_path / FILE_NAME).write_text(dump(OWN))
    with pytest.raises(Refused, match=f"shared.toml.*{says}"):
        applied(tmp_path, text)
    assert (tmp_path / FILE_NAME).read_text() == dump(OWN)
