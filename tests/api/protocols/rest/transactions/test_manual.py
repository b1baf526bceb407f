"""The examples of docs/transactions.md work as they are written."""

import json
import re
from pathlib import Path

import trio

from cluster.exit_codes import CommandExit
from tests.api.cli.served import commands
from tests.api.protocols.rest.transactions.calls import contents

PAGE = (Path(__file__).parents[5] / "docs" / "transactions.md").read_text(encoding="utf-8")


def block(language):
    return re.search(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)[1]


async def test_the_command_and_the_program_do_what_the_manual_says(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "publish.json").write_text(block("json"))
    async with commands() as (trilith, cluster):
        (add, _), (run, printed) = re.findall(r"\$ trilith (.*)\n([^$`]*)", PAGE)
        await trilith(*add.split())
        assert (await trilith(*run.split())).stdout == printed
        assert "operation 1 (put 'reports/latest')" in (await trilith(*run.split(), code=CommandExit.REFUSED)).stderr
        (tmp_path / "check.json").write_text('{"operations": [{"op": "check", "bucket": "reports", "key": "latest"}]}')
        assert json.loads((await trilith("transact", "check.json", "--json")).stdout)["results"][0]["size"] == 14

        for name, value in trilith.environment.items():
            monkeypatch.setenv(name, value) if value else monkeypatch.delenv(name)
        for program in (block("python"), block("python").replace("S3SigV4Auth", "SigV4Auth")):
            await trio.to_thread.run_sync(exec, program, {})
            found = await contents(cluster, "reports")
            assert (found["ann"], found["bob"]) == (b"70", b"30")
            for key in ("ann", "bob"):
                await trilith("rm", f"reports/{key}")
