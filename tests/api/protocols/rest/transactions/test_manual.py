"""The ways to send a transaction that docs/use/transactions.md describes."""

import json
import re
from pathlib import Path

import trio
from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.httpsession import URLLib3Session

from cluster.exit_codes import CommandExit
from tests.api.cli.served import commands
from tests.api.protocols.rest.transactions.calls import PATH, body, contents, op

PAGE = (Path(__file__).parents[5] / "docs/use/transactions.md").read_text(encoding="utf-8")


async def test_the_command_names_the_operation_that_failed(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "publish.json").write_text(re.search(r"<<EOF\n(.*?)EOF", PAGE, re.DOTALL)[1])
    (tmp_path / "check.json").write_bytes(body(op("check", "reports/latest")))
    async with commands() as (trilith, _):
        await trilith("bucket", "add", "reports")
        await trilith("transact", "publish.json")
        again = await trilith("transact", "publish.json", code=CommandExit.REFUSED)
        assert "operation 1 (put 'reports/latest')" in again.stderr
        assert json.loads((await trilith("transact", "check.json", "--json")).stdout)["results"][0]["size"] == 14


async def test_botocore_can_sign_a_transaction():
    async with commands() as (trilith, cluster):
        await trilith("bucket", "add", "reports")
        variables = trilith.environment
        credentials = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
        session = URLLib3Session()
        for signer, status in ((S3SigV4Auth, 200), (SigV4Auth, 412)):
            data = body(op("put", "reports/ann", text=signer.__name__, if_none_match="*"))
            request = AWSRequest("POST", variables["AWS_ENDPOINT_URL"] + PATH, data=data)
            signer(credentials, "s3", "us-east-1").add_auth(request)
            assert (await trio.to_thread.run_sync(session.send, request.prepare())).status_code == status
        session.close()
        assert await contents(cluster, "reports") == {"ann": b"S3SigV4Auth"}
