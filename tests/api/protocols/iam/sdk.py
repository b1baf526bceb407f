"""A whole cluster, called by botocore's clients for S3, IAM and STS."""

import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import botocore.session
import pytest
import trio
from botocore.config import Config
from botocore.exceptions import ClientError

from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster, running_cluster

ROOT = {"AccessKeyId": ACCESS, "SecretAccessKey": SECRET}


def document(*actions: str, resource: str | list[str] = "*", effect: str = "Allow", **more: object) -> str:
    """A policy of one statement."""
    statement = {"Effect": effect, "Action": list(actions), "Resource": resource, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def trust(*principals: str, action: str = "sts:AssumeRole", kind: str = "AWS", **more: object) -> str:
    """The trust policy of a role."""
    statement = {"Effect": "Allow", "Action": action, "Principal": {kind: list(principals)}, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


class Sdk:
    """Clients of one endpoint."""

    def __init__(self, cluster: WholeCluster, endpoint: str) -> None:
        self.cluster = cluster
        self.endpoint = endpoint
        self._session = botocore.session.Session()

    def client(self, service: str, keys: Mapping[str, str] = ROOT) -> Client:
        """A client with the keys in a response of IAM or STS."""
        made = self._session.create_client(
            service,
            region_name="us-east-1",
            endpoint_url=self.endpoint,
            aws_access_key_id=keys["AccessKeyId"],
            aws_secret_access_key=keys["SecretAccessKey"],
            aws_session_token=keys.get("SessionToken"),
            config=Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"}, signature_version=None),
        )
        return Client(made)

    async def user(self, name: str, policy: str = "") -> dict[str, str]:
        """Create a user with an inline policy; returns its key."""
        iam = self.client("iam")
        await iam.create_user(UserName=name)
        if policy:
            await iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy)
        made: dict[str, str] = (await iam.create_access_key(UserName=name))["AccessKey"]
        return made


class Client:
    """A client whose methods run in a thread."""

    def __init__(self, client: Any) -> None:
        self.blocking = client

    def __getattr__(self, name: str) -> Callable[..., Any]:
        method = getattr(self.blocking, name)

        async def call(**given: object) -> Any:
            return await trio.to_thread.run_sync(partial(method, **given))

        return call

    async def refused(self, code: str, name: str, status: int | None = None, **given: object) -> str:
        """A call that must fail with this code; returns the message."""
        with pytest.raises(ClientError) as caught:
            await getattr(self, name)(**given)
        answer = caught.value.response
        assert answer["Error"]["Code"] == code, answer
        assert status in (None, answer["ResponseMetadata"]["HTTPStatusCode"])
        return str(answer["Error"]["Message"])


@asynccontextmanager
async def running_sdk(*, members: int = 0) -> AsyncIterator[Sdk]:
    """A cluster with an account of the operator."""
    async with running_cluster(members=members) as cluster, served(cluster) as access:
        yield Sdk(cluster, access.endpoint)
