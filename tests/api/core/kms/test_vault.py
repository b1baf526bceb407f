"""The client of Vault without a server. `tests/clients/test_vault.py` has the real one."""

import pytest

from api.core.kms.vault import may_follow_redirect


@pytest.mark.parametrize(
    ("url", "location", "is_followed"),
    [
        ("https://a.example", "https://b.example:8200/v1/t/decrypt/k", True),
        ("http://127.0.0.1", "http://127.0.0.1:8202/v1/t/decrypt/k", True),
        ("http://127.0.0.1", "http://b.example/v1/t/decrypt/k", False),
        ("https://a.example", "http://127.0.0.1/v1/t/decrypt/k", False),
        ("https://a.example", "https://b.example/sign-in", False),
        ("https://a.example", "https://ann:secret@b.example/v1/t/decrypt/k", False),
        ("https://a.example", "https://[/v1/t/decrypt/k", False),
        ("https://a.example", "", False),
    ],
)
def test_a_redirect_takes_no_token_to_a_plain_connection_or_another_call(url, location, is_followed):
    assert may_follow_redirect(url, location, "t/decrypt/k") == is_followed
