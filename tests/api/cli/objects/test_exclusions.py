"""What a pattern of `trilith sync --exclude` matches."""

import click
import pytest

from api.cli.objects.exclusions import Exclusions


@pytest.mark.parametrize(
    ("pattern", "excluded", "others"),
    [
        ("*.tmp", "a.tmp .tmp x/y/a.tmp old.tmp/a", "a.tmpl a.TMP"),
        ("test*.py", "test_a.py x/test.py", "tests/a.py"),
        ("cache", "cache cache/ x/cache x/cache/y/z", "cached x/my-cache"),
        ("cache/", "cache/ cache/a x/cache/y/z", "cache x/cache"),
        ("cache/*", "cache/ cache/a x/cache/y/z", "cache x/cache"),
        ("**/cache/**", "cache/ cache/a x/cache/y/z", "cache x/cache"),
        ("/cache", "cache cache/a", "x/cache cached"),
        ("./cache/", "cache/a", "cache x/cache/a"),
        ("logs/*.gz", "logs/a.gz logs/2026/a.gz x/logs/a.gz", "logs/ logs/a a.gz my-logs/a.gz"),
        ("a/**/b", "a/b a/x/y/b/c", "a/xb"),
        ("[ab]?", "a1 x/b2", "c1 a a/1"),
        ("a+(b)", "a+(b)", "aab"),
        ("caf\u00e9", "caf\u00e9 cafe\u0301", "cafe"),
        ("*", "a x/a .a", ""),
        ("/*", "a x/a .a", ""),
    ],
)
def test_a_pattern_matches_names_paths_and_everything_below_them(pattern, excluded, others):
    assert [*filter(Exclusions([pattern]).matches, f"{excluded} {others}".split())] == excluded.split()


@pytest.mark.parametrize("pattern", ["", "/", ".", "./", "*.{jpg,png}"])
def test_a_pattern_that_would_protect_nothing_is_refused(pattern):
    with pytest.raises(click.UsageError, match="--exclude"):
        Exclusions([pattern])


def test_an_excluded_folder_is_not_entered(tmp_path):
    for name in ("a/lost+found/deep", "b"):
        (tmp_path / name).mkdir(parents=True)
    walked = Exclusions(["lost+found/*"]).walk(tmp_path, pytest.fail)
    assert sorted(root for root, _, _ in walked) == [tmp_path, tmp_path / "a", tmp_path / "b"]
