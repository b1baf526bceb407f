"""Permissions that are revoked through one API process: the next request to any other is refused."""

import itertools
import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import botocore.session
import pytest
from botocore.client import BaseClient
from botocore.config import Config
from botocore.exceptions import ClientError

from chaos.harness.processes import ClusterProcesses
from cluster.local.create import ClusterOptions
from tests.api.protocols.iam.sdk import document, trust
from tests.driver import Http
from tests.folders import short_folder
from tests.long_timeouts import init_cluster

pytestmark = pytest.mark.probe

APIS = 3
BUCKET = "shared"
RESOURCE = f"arn:aws:s3:::{BUCKET}/*"

Keys = tuple[str, ...] | None
"""An access key, its secret and, if they are temporary, the token; None of an anonymous client."""


class Clients:
    """S3 and IAM clients of every API process."""

    def __init__(self, roles: ClusterProcesses) -> None:
        self._roles = roles
        self._session = botocore.session.Session()
        access = roles.access()
        root = (access.access_key, access.secret_key)
        self.s3 = [self.make("s3", api, root) for api in range(APIS)]
        self.iam = [self.make("iam", api, root) for api in range(APIS)]
        self._anonymous = [self.make("s3", api, None) for api in range(APIS)]

    def make(self, service: str, api: int, keys: Keys) -> BaseClient:
        """A client that repeats a request which a busy cluster could not decide (503)."""
        given = dict(zip(("aws_access_key_id", "aws_secret_access_key", "aws_session_token"), keys or (), strict=False))
        config = Config(retries={"mode": "standard", "total_max_attempts": 10}, s3={"addressing_style": "path"})
        endpoint = self._roles.access(api=api).endpoint
        made = self._session.create_client(
            service, region_name="us-east-1", endpoint_url=endpoint, config=config, **given
        )
        if keys is None:
            made.meta.events.register("choose-signer.s3.*", lambda **_: botocore.UNSIGNED)
        return made

    def operator(self, api: int) -> Http:
        """A client of the operator port of an API process."""
        return Http(self._roles.access(operator=True, api=api))

    def readers(self, keys: Keys) -> list[BaseClient]:
        """A client of each API process with these keys."""
        return self._anonymous if keys is None else [self.make("s3", api, keys) for api in range(APIS)]


@pytest.fixture(scope="module")
def clients() -> Iterator[Clients]:
    """Clients of a cluster with several API processes and one object."""
    with short_folder() as folder:
        # Revoked keys fail by hundreds.
        created = init_cluster(folder / "c", ClusterOptions(apis=APIS), failed_login_s=0.001)
        with ClusterProcesses(created) as roles:
            made = Clients(roles)
            made.s3[0].create_bucket(Bucket=BUCKET, ObjectOwnership="ObjectWriter")
            made.s3[0].put_public_access_block(Bucket=BUCKET, PublicAccessBlockConfiguration={})
            made.s3[0].put_object(Bucket=BUCKET, Key="key", Body=b"shared")
            yield made


def policy(**more: object) -> str:
    """A policy that allows to read the objects of the bucket."""
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": RESOURCE, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def with_key(revoke: Callable[[BaseClient, str, str], None]) -> Callable[[Clients, int, str], Any]:
    """A right that a user's own policy grants, and how it is revoked."""

    def grant(clients: Clients, api: int, name: str) -> tuple[Keys, Callable[[], None]]:
        iam = clients.iam[api]
        iam.create_user(UserName=name)
        iam.put_user_policy(UserName=name, PolicyName="read", PolicyDocument=policy())
        key = iam.create_access_key(UserName=name)["AccessKey"]
        return (key["AccessKeyId"], key["SecretAccessKey"]), lambda: revoke(iam, name, key["AccessKeyId"])

    return grant


def deactivate_key(iam: BaseClient, name: str, key: str) -> None:
    iam.update_access_key(UserName=name, AccessKeyId=key, Status="Inactive")


def delete_key(iam: BaseClient, name: str, key: str) -> None:
    iam.delete_access_key(UserName=name, AccessKeyId=key)


def change_policy(iam: BaseClient, name: str, _key: str) -> None:
    iam.put_user_policy(UserName=name, PolicyName="read", PolicyDocument=policy(Effect="Deny"))


def remove_user(clients: Clients, api: int, name: str) -> tuple[Keys, Callable[[], None]]:
    """A user whose permissions are in the bucket policy is removed together with its key."""
    iam = clients.iam[api]
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    clients.s3[api].put_bucket_policy(Bucket=BUCKET, Policy=policy(Principal={"AWS": arn}))
    key = iam.create_access_key(UserName=name)["AccessKey"]

    def revoke() -> None:
        removed = clients.operator(api)("DELETE", f"/users/{name}")
        assert removed.status < 300, removed

    return (key["AccessKeyId"], key["SecretAccessKey"]), revoke


def temporary(response: dict[str, Any]) -> Keys:
    return tuple(response["Credentials"][name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))


def user_session(clients: Clients, api: int, name: str) -> tuple[Keys, Callable[[], None]]:
    keys, revoke = with_key(delete_key)(clients, api, name)
    return temporary(clients.make("sts", api, keys).get_session_token()), revoke


def role_session(
    grant: Callable[[Clients, int, str], Any], links: int, clients: Clients, api: int, name: str
) -> tuple[Keys, Callable[[], None]]:
    """A role that may read is assumed by the user of `grant`, and then by its own sessions: `links` times in all."""
    keys, revoke = grant(clients, api, name)
    iam = clients.iam[api]
    arn = iam.get_user(UserName=name)["User"]["Arn"]
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust(arn))["Role"]["Arn"]
    iam.update_assume_role_policy(RoleName=name, PolicyDocument=trust(arn, role))
    iam.put_role_policy(RoleName=name, PolicyName="all", PolicyDocument=document("s3:GetObject", "sts:AssumeRole"))
    for _ in range(links):
        keys = temporary(clients.make("sts", api, keys).assume_role(RoleArn=role, RoleSessionName="work"))
    return keys, revoke


def bucket_policy(clients: Clients, api: int, _name: str) -> tuple[Keys, Callable[[], None]]:
    s3 = clients.s3[api]
    s3.put_bucket_policy(Bucket=BUCKET, Policy=policy(Principal="*"))
    return None, lambda: s3.delete_bucket_policy(Bucket=BUCKET)


def object_acl(clients: Clients, api: int, _name: str) -> tuple[Keys, Callable[[], None]]:
    s3 = clients.s3[api]
    s3.put_object_acl(Bucket=BUCKET, Key="key", ACL="public-read")
    return None, lambda: s3.put_object_acl(Bucket=BUCKET, Key="key", ACL="private")


def public_access_block(clients: Clients, api: int, _name: str) -> tuple[Keys, Callable[[], None]]:
    s3 = clients.s3[api]
    s3.put_public_access_block(Bucket=BUCKET, PublicAccessBlockConfiguration={})
    s3.put_bucket_policy(Bucket=BUCKET, Policy=policy(Principal="*"))
    blocked = {"RestrictPublicBuckets": True}
    return None, lambda: s3.put_public_access_block(Bucket=BUCKET, PublicAccessBlockConfiguration=blocked)


CHANGES = {
    "key deactivated": with_key(deactivate_key),
    "key deleted": with_key(delete_key),
    "policy of the user changed": with_key(change_policy),
    "user removed": remove_user,
    "key of a session deleted": user_session,
    "key of a chain of roles deleted": partial(role_session, with_key(delete_key), 2),
    "user of a role removed": partial(role_session, remove_user, 1),
    "bucket policy deleted": bucket_policy,
    "ACL changed": object_acl,
    "public access blocked": public_access_block,
}


def status(reader: BaseClient) -> int:
    """The status of a read of the object."""
    try:
        return int(reader.get_object(Bucket=BUCKET, Key="key")["ResponseMetadata"]["HTTPStatusCode"])
    except ClientError as error:
        return int(error.response["ResponseMetadata"]["HTTPStatusCode"])


def check(clients: Clients, change: str, trials: int) -> None:
    """Grant, read through each API process, revoke through one of them, and read through the others first."""
    for trial in range(trials):
        api = trial % APIS
        clients.s3[api].delete_bucket_policy(Bucket=BUCKET)
        keys, revoke = CHANGES[change](clients, api, f"{change.replace(' ', '-')}-{trial}")
        readers = clients.readers(keys)
        assert [status(reader) for reader in readers] == [200] * APIS, (change, trial)
        revoke()
        following = itertools.islice(itertools.cycle(readers), api + 1, api + 1 + APIS)
        assert [status(reader) for reader in following] == [403] * APIS, (change, trial)


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.guarantee
def test_the_next_request_to_any_api_process_is_refused(clients: Clients, change: str) -> None:
    check(clients, change, trials=3)


@pytest.mark.soak
@pytest.mark.parametrize("change", CHANGES)
def test_the_next_request_is_refused_in_each_of_many_trials(clients: Clients, change: str) -> None:
    check(clients, change, trials=150)
