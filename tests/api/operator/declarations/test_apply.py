"""`trilith apply` checks a whole file first, changes only what differs, and deletes no data."""

import json
import re
from pathlib import Path

import pytest

from api.cli.declarations.commands import apply as apply_command
from api.operator.declarations.file.reading import read_declaration
from cluster.errors import Refused
from metaraft.protocol.commands.buckets import SetBucketSetting, SetVersioning
from tests.api.cli.served import commands
from tests.api.operator.declarations.sites import running_site
from tests.api.users import add, operator
from trilith._client.http import HttpClient

APP = """
[bucket.photos]
versioning = true
[user.app]
rights = { photos = ["read", "write"] }
[key.app-key]
user = "app"
secret = { env = "SECRET" }
"""

IMPOSSIBLE = {
    "[bucket.Upper]": "bucket.Upper: ",
    '[bucket.wide]\ncoded = "8+3"': "bucket.wide: ",
    "[bucket.many]\ncopies = 9": "with 3 disks",
    "[bucket.locked]\nlock = true": "bucket.locked.lock: object lock needs versioning",
    '[bucket.sealed]\nencrypt = "nokey"': "nokey",
    "[bucket.zero]\nquota = 0": 'use "none" to remove it',
    '[bucket.cold]\nlifecycle = [{ move = [{ to = "GLACIER", days = 1 }] }]': "GLACIER",
    '[bucket.loud]\nnotification = [{ target = "nohook" }]': "nohook",
    '[bucket.cross]\ncors = [{ origins = ["*"], methods = ["FETCH"] }]': "FETCH",
    '[bucket.open]\nownership = "ObjectWriter"\nacl = { "*" = ["READ"] }': "refuses public ACLs",
    '[bucket.default]\nowner = "app"': "cannot be changed",
    '[user.ann]\ngroups = ["nogroup"]': "nogroup",
    '[user.bob]\nrights = { fotos = ["read"] }': "fotos",
    '[user.carl]\nquota = "1G"': "user.carl.quota: ",
    '[key.short]\nuser = "app"\nsecret = "sesame"': "at least 8",
    '[key.unlimited]\nuser = "app"\nsecret = "open-sesame"\nrights = {}': "specify at least one bucket",
    """[policy.twice]\ndocument = '{"Statement": [], "Statement": []}'""": "given twice",
    '[target.ftp]\nurl = "ftp://ann:sesame@127.0.0.1"': "URL must begin with",
}


async def test_a_new_rule_needs_a_folder_or_a_partial_name(tmp_path):
    rule = '[[bucket.data.lifecycle]]\nexpire_days = 1\nprefix = "logs"\n'
    async with running_site(tmp_path) as site:
        assert "or add partial_name = true" in (await site.apply(rule, code=1)).stderr
        assert "partial_name" in (await site.apply(rule + "partial_name = 1", code=1)).stderr
        await site.apply(rule + "partial_name = true")
        assert "partial_name = true" in await site.export()
        assert (await site.apply(rule)).stdout == "nothing to change\n"


async def put_status(site, secret):
    key = {"authorization": f"Bearer app-key:{secret}"}
    return (await site.cluster.call("PUT", "/buckets/photos/objects/a", b"a", key=key)).status


@pytest.mark.slow
async def test_a_plan_has_the_changes_that_apply_makes_and_makes_none(tmp_path):
    async with running_site(tmp_path) as site:
        before = await site.export()
        plan = await site.apply(APP, "--plan", "--json", SECRET="first-secret")
        assert await site.export() == before
        assert (await site.apply(APP, "--json", SECRET="first-secret")).stdout == plan.stdout
        assert {"kind": "key", "name": "app-key", "field": "secret"} in json.loads(plan.stdout)["changes"]
        assert await put_status(site, "first-secret") == 201

        done = await site.apply(APP, SECRET="second-secret")
        assert done.stdout == "change key app-key\n  secret = [hidden]\n0 added, 1 changed\n"
        assert (await put_status(site, "first-secret"), await put_status(site, "second-secret")) == (401, 200)

        done = await site.apply('[bucket.photos]\n[user.app]\nrights = { photos = ["read"] }')
        assert "were left unchanged: bucket.photos.versioning, key.app-key" in done.stderr
        assert await put_status(site, "second-secret") == 403


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--plan",)])
async def test_every_mistake_is_named_before_anything_is_changed(tmp_path, options):
    async with running_site(tmp_path) as site:
        before = await site.export()
        done = await site.apply("\n".join([APP, *IMPOSSIBLE]), *options, code=1, SECRET="open-sesame")
        assert [reason for reason in IMPOSSIBLE.values() if reason not in done.stderr] == []
        assert done.stderr.count("InvalidDeclaration") == len(IMPOSSIBLE)
        assert "sesame" not in done.output
        assert await site.export() == before


@pytest.mark.slow
async def test_empty_values_remove_settings_but_no_data(tmp_path):
    values = {
        "quota": ('"1G"', '"none"'),
        "tags": ('{ a = "b" }', "{}"),
        "website": ("true", "false"),
        "access": ('"public-read"', '"private"'),
        "lifecycle": ("[{ expire_days = 1 }]", "[]"),
        "cors": ('[{ origins = ["*"], methods = ["GET"] }]', "[]"),
        "inventory": ('[{ id = "a", to = "default" }]', "[]"),
    }
    on, off = ("[bucket.default]\n" + "".join(f"{k} = {pair[at]}\n" for k, pair in values.items()) for at in (0, 1))
    async with running_site(tmp_path) as site:
        await site.apply('[bucket.default]\nhistory = "2d"')
        await site.cluster.put("/objects/a", b"old")
        await site.cluster.put("/objects/a", b"new")
        before = await site.export()
        assert "also expire the objects that the bucket already has" in (await site.apply(on)).stderr
        await site.apply(off)
        assert "deletes data" in (await site.apply('[bucket.default]\nhistory = "none"', code=1)).stderr
        assert await site.export() == before


async def test_a_policy_applies_to_a_user_who_is_declared_again(tmp_path):
    principal = {"AWS": "arn:aws:iam::${account}:user/app"}
    statement = {"Effect": "Allow", "Principal": principal, "Action": "s3:*", "Resource": "arn:aws:s3:::photos/*"}
    text = APP.replace(', "write"', "").replace(
        "versioning = true", f"policy = '{json.dumps({'Statement': statement})}'"
    )
    async with running_site(tmp_path) as site:
        for _ in range(2):
            await site.apply(text, SECRET="first-secret")
            assert await put_status(site, "first-secret") in (200, 201)
            assert (await operator(site.cluster, "DELETE", "/users/app")).status == 204


async def test_a_failure_on_the_way_is_reported_and_the_next_run_completes_the_file(tmp_path, monkeypatch):
    async with running_site(tmp_path) as site:
        commit = site.cluster.apps.meta.commit

        async def failing(command, **options):
            if isinstance(command, SetVersioning):
                raise Refused("NoSuchBucket", "somebody has removed it")
            return await commit(command, **options)

        with monkeypatch.context() as patch:
            patch.setattr(site.cluster.apps.meta, "commit", failing)
            assert "3 of 5 steps were done" in (await site.apply(APP, code=3, SECRET="first-secret")).stderr
        assert await put_status(site, "first-secret") == 401
        assert "1 added, 1 changed" in (await site.apply(APP, SECRET="first-secret")).stdout


@pytest.mark.exhaustive
async def test_a_long_file_is_checked_by_real_members(tmp_path):
    text = "".join(f'[bucket.b-{n}]\n[user.u{n}]\nrights = {{ b-{n} = ["read"] }}\n' for n in range(20))
    async with running_site(tmp_path, members=3) as site:
        assert (
            "user.twin: "
            in (await site.apply(f'[user.one]\nemail = "a@b"\n{text}[user.twin]\nemail = "a@b"', code=1)).stderr
        )
        assert "40 added" in (await site.apply(text)).stdout


async def test_only_the_root_key_applies_and_exports(tmp_path):
    async with running_site(tmp_path) as site:
        await add(site.cluster, "ann", access_key="ann-key", secret_key="ann-secret")
        for method, path in (("GET", ""), ("POST", ""), ("POST", "/plan")):
            key, app = {"authorization": "Bearer ann-key:ann-secret"}, site.cluster.apps.operator
            assert (await site.cluster.call(method, f"/declaration{path}", key=key, app=app)).status == 403


async def test_the_plan_of_a_new_bucket_checks_the_coding_for_every_user():
    async with commands() as (trilith, cluster):
        await add(cluster, "ann", access_key="ann-key", secret_key="ann-secret")
        await add(cluster, "bob", access_key="bob-key", secret_key="bob-secret", own_account=False)
        ann, bob = (
            {"AWS_ACCESS_KEY_ID": f"{who}-key", "AWS_SECRET_ACCESS_KEY": f"{who}-secret"} for who in ("ann", "bob")
        )
        await trilith("bucket", "add", "new", "--plan", "--copies", "2", **ann)
        assert "8+3" in (await trilith("bucket", "add", "new", "--plan", "--coded", "8+3", code=1, **ann)).stderr
        assert "BucketAlreadyExists" in (await trilith("bucket", "add", "default", "--plan", code=1, **ann)).stderr
        assert "AccessDenied" in (await trilith("bucket", "add", "new", "--plan", code=4, **bob)).stderr
        assert (await cluster.get("/buckets/new")).status == 404


async def test_the_examples_of_the_manual_work(tmp_path):
    page = (Path(__file__).parents[4] / "docs/run/operate.md").read_text()
    async with running_site(tmp_path) as site:
        done = await site.apply(re.findall("```toml\n(.*?)```", page, re.DOTALL)[0], SHOP_SECRET="shop-secret")
        assert done.stdout in page
        example = re.search(r"\[bucket\.photos].*?APP_SECRET.*?\n", apply_command.help, re.DOTALL)[0]
        await site.apply(example, APP_SECRET="app-secret")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("[bucket.a]\nquota = 1\nquota = 2", "line 3"),
        ("[buckets.a]", "did you mean 'bucket'"),
        ('[[bucket]]\nname = "a"', "such as [bucket.NAME]"),
        ("[bucket.example.com]", "needs quotes"),
        ("[[bucket.a.lifecycle]]\nprefx = 'a'", "'bucket.a.lifecycle.prefx'; did you mean 'prefix'"),
        ('[bucket.a]\ncopies = "two"', "bucket.a.copies: Expected `int`"),
        ("[bucket.a]\ncopies = 99999999999999999999999", "too large"),
        (
            '[key.a]\nsecret = { env = "NOT_SET_ANYWHERE" }',
            "key.a.secret: the environment variable NOT_SET_ANYWHERE is not set",
        ),
        ('[key.a]\nsecret = { file = "missing" }', "No such file"),
        ('[key.a]\nsecret = { file = "a", env = "B" }', "specify exactly one of"),
    ],
)
def test_a_mistake_in_the_file_is_refused_with_its_place(tmp_path, text, reason):
    (tmp_path / "site.toml").write_text(text + "\n")
    with pytest.raises(Refused, match=re.escape(reason)):
        read_declaration(str(tmp_path / "site.toml"))


def test_files_are_found_beside_the_file_and_may_come_from_windows(tmp_path):
    (tmp_path / "site.toml").write_bytes('[key.a]\r\nsecret = { file = "secret" }\r\n'.encode("utf-16"))
    (tmp_path / "secret").write_bytes("sesame\r\n".encode("utf-8-sig"))
    assert read_declaration(str(tmp_path / "site.toml"))[0].key["a"].secret == "sesame"


async def test_an_interrupted_command_says_that_the_cluster_may_go_on(tmp_path, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    async with running_site(tmp_path) as site:
        monkeypatch.setattr(HttpClient, "send_json", interrupt)
        assert "may continue" in (await site.apply("[bucket.photos]", code=130)).stderr
        assert "may continue" not in (await site.apply("[bucket.photos]", "--plan", code=130)).stderr


async def test_refusals_name_the_valid_permissions_and_the_needed_key(tmp_path):
    async with running_site(tmp_path) as site:
        assert "read, write, delete" in (await site.apply(APP.replace("read", "raed"), code=1)).stderr
        await site.apply(APP, SECRET="first-secret")
        done = await site.apply(
            "[bucket.more]", code=4, AWS_ACCESS_KEY_ID="app-key", AWS_SECRET_ACCESS_KEY="first-secret"
        )
        assert "needs the root key" in done.stderr


OPEN = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::default/a*"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("present", "mode", "remedy"),
    [
        (f"policy = '{json.dumps({'Statement': OPEN})}'", "private", 'policy = ""'),
        (f"policy = '{json.dumps({'Statement': OPEN})}'", "authenticated-read", 'policy = ""'),
        ('block_public = []\nownership = "ObjectWriter"\nacl = { "*" = ["READ"] }', "private", "acl = {}"),
        ('block_public = ["policies"]\naccess = "public-read"', "public-read", "block_public = []"),
    ],
)
async def test_an_access_mode_that_other_rules_defeat_is_refused(tmp_path, present, mode, remedy):
    async with running_site(tmp_path) as site:
        await site.apply(f"[bucket.default]\n{present}")
        before, text = await site.export(), f'[bucket.new]\n[bucket.default]\naccess = "{mode}"\n'
        assert f"is not {mode}" in (await site.apply(text, code=1)).stderr
        assert await site.export() == before
        assert "warning" not in (await site.apply(text + remedy)).stderr


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('access = "public-read"\nblock_public = ["policies"]', 'access = "private"\nblock_public = ["acls"]'),
        ('access = "private"', 'access = "public-read"\nblock_public = ["policies"]'),
    ],
)
async def test_a_bucket_is_not_public_between_two_private_states(tmp_path, monkeypatch, before, after):
    async with running_site(tmp_path) as site:
        await site.cluster.put("/objects/a", b"private")
        await site.apply(f"[bucket.default]\n{before}")
        commit, statuses = site.cluster.apps.meta.commit, set()

        async def reading_after(command, **options):
            result = await commit(command, **options)
            if isinstance(command, SetBucketSetting):
                statuses.add((await site.cluster.call("GET", "/default/a", key=None)).status)
            return result

        monkeypatch.setattr(site.cluster.apps.meta, "commit", reading_after)
        await site.apply(f"[bucket.default]\n{after}")
        assert statuses == {403}
        assert "nothing to change" in (await site.apply(f"[bucket.default]\n{after}")).stdout


async def test_a_file_that_omits_a_default_retention_does_not_remove_it(tmp_path):
    async with running_site(tmp_path) as site:
        await site.apply('[bucket.vault]\nversioning = true\nlock = { mode = "compliance", days = 30 }')
        assert "trilith lock clear vault" in (await site.apply("[bucket.vault]\nlock = true", code=1)).stderr
        assert "days = 30" in await site.export()
