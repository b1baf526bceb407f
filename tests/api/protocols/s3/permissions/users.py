"""Users of IAM with a policy, in a whole cluster."""

import json
from urllib.parse import urlencode

from tests.api.protocols.s3.signed_client import Client
from tests.api.whole_cluster import ACCESS, SECRET, WholeCluster


def allow(actions: str, resource: str, effect: str = "Allow", **conditions: object) -> dict[str, object]:
    """A statement. Actions are separated by spaces; `conditions` are by operator."""
    names = [f"s3:{action}" for action in actions.split()]
    statement = {"Effect": effect, "Action": names, "Resource": f"arn:aws:s3:::{resource}"}
    return statement | ({"Condition": conditions} if conditions else {})


def policy(*statements: dict[str, object]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def root_of(cluster: WholeCluster) -> Client:
    return Client(cluster, ACCESS, SECRET)


async def user(cluster: WholeCluster, name: str, *statements: dict[str, object]) -> Client:
    """A new user in the operator's account."""
    iam = Client(cluster, ACCESS, SECRET, service="iam")
    calls = {
        "CreateUser": {},
        "PutUserPolicy": {"PolicyName": "own", "PolicyDocument": policy(*statements)},
        "CreateAccessKey": {},
    }
    for action, given in calls.items():
        form = urlencode({"Action": action, "Version": "2010-05-08", "UserName": name, **given})
        answer = await iam("POST", "/", form.encode(), {"content-type": "application/x-www-form-urlencoded"})
        assert answer.status == 200, answer.body
    return Client(cluster, answer.signer.access_key, answer.signer.secret_key)


def bearer(client: Client) -> dict[str, str]:
    """The header with which the same user calls the REST API."""
    return {"authorization": f"Bearer {client.access}:{client.secret}"}
