"""Commands that take a bucket take it as a URL too."""

import json
from pathlib import Path

import pytest

from tests.api.cli.served import commands


@pytest.mark.parametrize("name", ["s3://box", "trilith://box/"])
async def test_a_bucket_may_have_a_scheme_and_a_slash(name: str, tmp_path: Path) -> None:
    rules = tmp_path / "cors.json"
    rules.write_text(json.dumps([{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]))
    async with commands() as (trilith, _):
        assert (await trilith("mb", name)).stdout == "made box\n"
        assert "box" in (await trilith("ls", "s3://")).stdout
        for words in (
            ("bucket", "set", name, "--versioning"),
            ("bucket", "set", name, "--access", "private"),
            ("bucket", "show", name),
            ("cors", "set", name, str(rules)),
            ("cors", "show", name),
            ("cors", "rm", name),
        ):
            await trilith(*words)
        assert "NoSuchUpload" in (await trilith("uploads", "remove", name, "key", "0" * 32, code=3)).stderr
        assert "contains no bucket name" in (await trilith("rb", "s3://", code=2)).stderr
        await trilith("rb", "-r", "s3://box/prefix", code=3)
        assert (await trilith("rb", "-r", name)).stdout == "removed box\n"
