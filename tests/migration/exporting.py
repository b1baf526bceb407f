"""Runs `trilith export s3` from a cluster in this process, and starts the real stores that it exports to."""

import json
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from typing import NamedTuple

import trio
from click.testing import CliRunner

from api.cli.main import main
from cluster.ports import free_loopback_ports
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster
from tests.clients import other_stores
from tests.driver import TRILITH
from tests.migration.filling import configure
from tests.migration.stores import VARIABLES, Service, Store

ARN = "arn:aws:s3:::"
BLOCK_FLAGS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
WITH_LOCK = {"x-amz-bucket-object-lock-enabled": "true"}
HOLD = {"x-amz-object-lock-legal-hold": "ON"}
ONLY_ANONYMOUS = {"Condition": {"StringEquals": {"aws:PrincipalType": "Anonymous"}}}


class RealTarget(NamedTuple):
    """A running store. `web` is the port on which Garage serves websites."""

    kind: str
    store: Store
    folder: object
    web: Store | None = None


@contextmanager
def real_target(kind, folder):
    with ExitStack() as stack:
        if kind == "trilith":
            yield RealTarget(
                kind, stack.enter_context(Service(TRILITH, [folder], VARIABLES, "--apis=1")).ready(), folder
            )
            return
        start, web, region = getattr(other_stores, kind), None, "us-east-1"
        if kind == "garage":
            (port,) = free_loopback_ports(1)
            start, web, region = partial(start, web_port=port), Store(f"http://127.0.0.1:{port}", None), "garage"
        access = stack.enter_context(start(folder))
        store = Store(access.endpoint, (access.access_key, access.secret_key), region)
        for path in ("/ready/x", "/ready"):
            store.must("DELETE", path)
        yield RealTarget(kind, store, folder, web)


@asynccontextmanager
async def empty_cluster(cluster_id):
    """A cluster in memory without buckets, as a `Store`. Its requests block, so they must be sent from a thread."""
    async with (
        running_cluster(cluster_id=cluster_id) as cluster,
        served(cluster) as access,
        served(cluster, operator=True),
    ):
        store = Store(access.endpoint, (ACCESS, SECRET))
        await trio.to_thread.run_sync(store.must, "DELETE", "/default")
        yield store


def run_command(source, *words, target=None):
    """Run a command against the cluster `source`, and return click's result."""
    variables = {"AWS_ACCESS_KEY_ID": source.key[0], "AWS_SECRET_ACCESS_KEY": source.key[1]}
    if target is not None:
        variables |= {"TARGET_ACCESS_KEY_ID": target.key[0], "TARGET_SECRET_ACCESS_KEY": target.key[1]}
        variables |= {"TARGET_REGION": target.region}
    return CliRunner().invoke(main, [*words, "--endpoint", source.url], env=variables, catch_exceptions=False)


def export(source, target, *words, code=0):
    """Return the report or the plan, with the exit code as `code`. The argument None accepts both 0 and 8."""
    done = run_command(source, "export", "s3", target.url, "--json", *words, target=target)
    assert done.exit_code in ((0, 8) if code is None else (code,)), done.output
    return json.loads(done.stdout) | {"code": done.exit_code}


def statement(effect, action, resource, **more):
    return {"Effect": effect, "Principal": "*", "Action": [action], "Resource": [ARN + resource]} | more


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def set_policy(store, bucket, *statements):
    store.must("PUT", f"/{bucket}", {"policy": ""}, policy(*statements))


def set_versioning(store, bucket, state="Enabled"):
    configure(store, bucket, "versioning", "VersioningConfiguration", f"<Status>{state}</Status>")


def set_default_retention(store, bucket, days=30, mode="GOVERNANCE"):
    rule = f"<Rule><DefaultRetention><Mode>{mode}</Mode><Days>{days}</Days></DefaultRetention></Rule>"
    enabled = "<ObjectLockEnabled>Enabled</ObjectLockEnabled>"
    configure(store, bucket, "object-lock", "ObjectLockConfiguration", enabled + rule)


def block_public_access(store, bucket):
    flags = "".join(f"<{name}>true</{name}>" for name in BLOCK_FLAGS)
    configure(store, bucket, "publicAccessBlock", "PublicAccessBlockConfiguration", flags)


def set_website(store, bucket):
    index = "<IndexDocument><Suffix>index.html</Suffix></IndexDocument>"
    configure(store, bucket, "website", "WebsiteConfiguration", index)


def retention(mode):
    return {"x-amz-object-lock-mode": mode, "x-amz-object-lock-retain-until-date": "2097-01-01T00:00:00Z"}
