"""What the status says of the addresses of the public URL."""

import pytest

from api.operator.status.public_url import describe_url_weakness

HOSTS = {"a": {"10.0.0.1", "fd::1"}, "b": {"10.0.0.2"}, "gone": {"10.0.0.3"}, "renamed": {"10.0.0.2"}, "lost": set()}


@pytest.mark.parametrize(
    ("name", "found", "text"),
    [
        ("s3", {"10.0.0.1", "fd::1"}, "leads only to a,"),
        ("b", set(), "leads only to b,"),
        ("s3", {"10.0.0.1", "10.0.0.2", "10.0.0.3"}, "the removed host gone;"),
        ("lost", set(), "the removed host lost;"),
        ("s3", {"10.0.0.1", "10.0.0.2"}, ""),
        ("s3", {"10.0.0.10"}, ""),
        ("s3", set(), ""),
    ],
)
def test_a_url_is_weak_if_it_leads_to_one_host_or_to_a_removed_one(name, found, text):
    said = describe_url_weakness(f"https://{name}:9000", ["a", "b"], ["gone", "renamed", "lost"], HOSTS | {name: found})
    assert text in said if text else not said
