"""The root key and the cluster key are replaced while clients read and write: no request is refused."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from chaos.harness.local_cluster import LocalCluster
from tests.driver import Http, trilith
from tests.load import load_in_threads
from tests.long_timeouts import use_long_timeouts
from tests.polling import block_until
from trilith._client.settings import ConnectionSettings

pytestmark = pytest.mark.probe

AWS = botocore.session.get_session()


@pytest.fixture
def cluster(folder: Path) -> Iterator[LocalCluster]:
    """Its two API processes share the ports."""
    shape = "--members", "1", "--chunkds", "1", "--apis", "2"
    trilith("init", folder, *shape)
    use_long_timeouts(folder)
    with LocalCluster(folder, *shape) as running:
        yield running


def client(access: ConnectionSettings, service: str = "s3", token: str | None = None) -> Any:
    """A client that does not retry, so that each refusal is seen."""
    return AWS.create_client(
        service,
        endpoint_url=access.endpoint,
        aws_access_key_id=access.access_key,
        aws_secret_access_key=access.secret_key,
        aws_session_token=token,
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1}),
    )


def use_session(s3: Any) -> None:
    """Write and read with temporary credentials."""
    s3.put_object(Bucket="anns", Key="session", Body=b"by a session")
    assert s3.get_object(Bucket="anns", Key="session")["Body"].read() == b"by a session"


def use_key(access: ConnectionSettings) -> None:
    """Write and read with a key."""
    http_to = Http(access)
    assert http_to.s3("PUT", "/anns/key", b"by a key").status == 200
    assert http_to.s3("GET", "/anns/key").body == b"by a key"


def test_both_keys_are_replaced_without_a_refused_request(cluster: LocalCluster) -> None:
    directory = ("--dir", str(cluster.folder))
    old_root = cluster.access()
    made = json.loads(cluster.run_command("user", "add", "ann", "--json", *directory).stdout)
    ann = ConnectionSettings(old_root.endpoint, made["access_key"], made["secret_key"])
    assert Http(ann).s3("PUT", "/anns").status == 200
    token_service = client(ann, "sts")

    def session(sts: Any) -> Any:
        found = sts.get_session_token()["Credentials"]
        access = ConnectionSettings(ann.endpoint, found["AccessKeyId"], found["SecretAccessKey"])
        return client(access, token=found["SessionToken"])

    before, root_before = session(token_service), session(client(old_root, "sts"))
    with load_in_threads(
        lambda _: use_key(ann),
        lambda _: use_key(old_root),
        lambda _: use_key(cluster.access()),
        lambda _: use_session(before),
        lambda _: use_session(session(token_service)),
        pause_s=0.05,
    ) as rounds:
        cluster.run_command("key", "rotate-root", *directory)
        cluster.run_command("cluster-key", "rotate", *directory)
        rotated = list(rounds)
        block_until(
            lambda: all(now > then + 1 for now, then in zip(rounds, rotated, strict=True)), logs=cluster.log_tails
        )
    new_root = cluster.access()
    assert new_root.secret_key != old_root.secret_key
    use_session(root_before)

    current = session(token_service)
    refused = cluster.run_command("cluster-key", "remove", *directory, check=False)
    assert (refused.returncode, "KeyInUse" in refused.stderr) == (1, True)
    with load_in_threads(lambda _: use_key(ann), lambda _: use_session(current), pause_s=0.05):
        cluster.run_command("cluster-key", "remove", "--end-sessions", *directory)
        given = "a-secret-for-all-hosts\n"
        cluster.run_command("key", "rotate-root", "--revoke", "--secret-key-file", "-", *directory, input=given)
    assert cluster.access().secret_key == given.strip()
    use_key(cluster.access())
    for ended in (before, root_before):
        with pytest.raises(ClientError, match="InvalidToken"):
            ended.list_objects_v2(Bucket="anns")
    for access in (old_root, new_root):
        assert Http(access).s3("GET", "/anns/key").status == 403
