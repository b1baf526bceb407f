"""Users and roles with policies, in a cluster in memory."""

import json

from tests.api.operator.console.signed_in import Browser
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster
from tests.http_response import HttpResponse

BUILT_IN = "arn:aws:iam::aws:policy/"


def statement(effect: str, *actions: str, element: str = "Action", **more: object) -> dict[str, object]:
    return {"Effect": effect, element: actions, "Resource": "*", **more}


def policy(*statements: dict[str, object]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


class Person(Browser):
    """Somebody with a key, who is signed in to the console."""

    key: dict[str, str]

    async def use(self, access_key: str, secret_key: str) -> Person:
        assert (await self.sign_in(access_key, secret_key)).status == 200
        self.key = {"authorization": f"Bearer {access_key}:{secret_key}"}
        return self

    async def iam(self, action: str, **given: str) -> HttpResponse:
        return await self.call("POST", "/iam", {"Action": action, **given})

    async def done(self, action: str, **given: str):
        answer = await self.iam(action, **given)
        assert answer.status == 200, answer.body
        return answer.json

    async def operate(self, method: str, path: str, body: object = None) -> HttpResponse:
        """A request straight to the operator port."""
        raw = None if body is None else json.dumps(body).encode()
        return await self._cluster.call(method, path, raw, key=self.key, app=self._cluster.apps.operator)

    async def add_user(self, name: str, *policies: str | dict[str, object]) -> Person:
        """A new user of this account, with built-in policies and with one inline policy for each statement."""
        await self.done("CreateUser", UserName=name)
        for number, each in enumerate(policies):
            if isinstance(each, str):
                await self.done("AttachUserPolicy", UserName=name, PolicyArn=BUILT_IN + each)
            else:
                await self.done("PutUserPolicy", UserName=name, PolicyName=f"p{number}", PolicyDocument=policy(each))
        key = (await self.done("CreateAccessKey", UserName=name))["AccessKey"]
        return await Person(self._cluster).use(key["AccessKeyId"], key["SecretAccessKey"])

    async def actions(self) -> set[str]:
        return set((await self.call("GET", "/session")).json["actions"])


async def root_of(cluster: WholeCluster) -> Person:
    return await Person(cluster).use(ACCESS, SECRET)
