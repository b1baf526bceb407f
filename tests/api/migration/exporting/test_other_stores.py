"""An export to stores other than MinIO. A Trilith stands for a plain store if the key may not set ids and dates."""

import json
from functools import partial

import pytest
from click.testing import CliRunner

from api.cli.main import main
from api.client.s3 import S3Client
from api.migration.importing.listing import list_keys_with_versions
from api.migration.importing.settings import set_versioning
from tests.api.migration.importing.between_clusters import _environment, in_thread, read  # noqa: F401 - a fixture
from tests.api.migration.importing.buckets import content, put, put_parts
from tests.api.protocols.s3.permissions.users import allow, user
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster

TAGS = b"<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"
PUBLIC = json.dumps({"Statement": [allow("GetObject", "box/*") | {"Principal": "*"}]}).encode()


def export(source, target, key, *words, code=0):
    variables = {"TARGET_ACCESS_KEY_ID": key[0], "TARGET_SECRET_ACCESS_KEY": key[1]}
    line = ["export", "s3", target.endpoint, "--endpoint", source.endpoint, "--json", *words]
    done = CliRunner().invoke(main, line, env=variables, catch_exceptions=False)
    assert done.exit_code == code, done.output
    return json.loads(done.stdout)


def without_identity(client):
    hidden = ("x-amz-version-id", "last-modified")
    return [
        (key, *([rest[0], [one for one in rest[1] if one[0] not in hidden], rest[2]] if len(rest) == 3 else ()))
        for key, *rest in content(client, "box")
    ]


def follow_changes(run, here, there, facts):
    here.call("PUT", "/box").body()
    put(here, "box", "null", b"before versioning")
    set_versioning(here, "box", "Enabled")
    for body in (b"1", b"2", b"3"):
        put(here, "box", "key", body, x_amz_meta_a="b", x_amz_tagging="k=v", content_type="text/plain")
    put_parts(here, "box", "parts", b"x", x_amz_server_side_encryption="AES256")
    here.call("DELETE", "/box/null").body()
    here.send_bytes("PUT", "/box", PUBLIC, {"policy": ""}).body()
    here.send_bytes("PUT", "/box", TAGS, {"tagging": ""}).body()
    assert run("--plan")["buckets"][0]["objects"] == run()["sent"] == 6
    assert facts(there) == facts(here)
    assert [read(there, name) for name in ("policy", "tagging")] == [read(here, name) for name in ("policy", "tagging")]

    here.call(
        "DELETE", "/box/key", query={"versionId": dict(list_keys_with_versions(here, "box"))["key"][1].version_id}
    ).body()
    here.send_bytes("PUT", "/box/key", TAGS, {"tagging": ""}).body()
    for name in ("policy", "tagging"):
        here.call("DELETE", "/box", query={name: ""}).body()
    report = run(code=8)
    assert (report["sent"], report["retagged"], report["only_at_target"], len(report["left_out"])) == (0, 1, 1, 1)
    assert not read(there, "policy")
    plan = run("--delete", "--plan")
    assert (plan["surplus_versions"]["count"], [*plan["surplus"]["first"]]) == (1, ["tags of box"])
    assert run("--delete", "--yes")["deleted"] == 1
    assert (facts(there), read(there, "tagging")) == (facts(here), "")
    assert run()["equal"] == 5


@pytest.mark.sample(every=2)
@pytest.mark.slow
@pytest.mark.parametrize("keeps_ids", [True, False])
async def test_a_store_gets_the_versions_and_settings_and_loses_what_was_removed(keeps_ids):
    async with (
        running_cluster() as ours,
        served(ours) as source,
        running_cluster(cluster_id="other") as other,
        served(other) as target,
    ):
        writer = await user(other, "writer", allow("*", "*"))
        run = partial(export, source, target, (ACCESS, SECRET) if keeps_ids else (writer.access, writer.secret))
        facts = (lambda client: list(content(client, "box"))) if keeps_ids else without_identity
        with S3Client(source) as here, S3Client(target) as there:
            await in_thread(follow_changes, run, here, there, facts)


@pytest.mark.slow
async def test_each_refusal_names_its_cause_and_the_store():
    def refusal(url, *words, secret=SECRET):
        variables = {"TARGET_ACCESS_KEY_ID": ACCESS, "TARGET_SECRET_ACCESS_KEY": secret}
        done = CliRunner().invoke(main, ["export", "s3", url, "--endpoint", source.endpoint, *words], env=variables)
        assert done.exit_code not in (0, 8), done.output
        return done.stderr

    def check():
        assert "is this cluster itself" in refusal(source.endpoint)
        assert "this cluster has no bucket 'absent'" in refusal(target.endpoint, "absent")
        assert "needs --yes or --plan" in refusal(target.endpoint, "--delete", "--json")
        assert "nothing was changed; --yes skips this confirmation" in refusal(target.endpoint, "--delete")
        assert "TARGET_SECRET_ACCESS_KEY" in refusal(target.endpoint, secret="")
        said = refusal(target.endpoint, secret="wrong")
        assert f"the target {target.endpoint}: " in said
        assert (
            "TARGET_ACCESS_KEY_ID and TARGET_SECRET_ACCESS_KEY must be a key with all permissions on the target" in said
        )

    async with (
        running_cluster() as ours,
        served(ours) as source,
        running_cluster(cluster_id="other") as other,
        served(other) as target,
    ):
        await in_thread(check)
