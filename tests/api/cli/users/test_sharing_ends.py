"""A grant covers the folder that it names, and sharing ends or moves with that folder."""

import json
from contextlib import asynccontextmanager

import msgspec
import trio

from api.core.access.call import Call
from api.core.access.principal import ANONYMOUS
from api.core.operations.permissions import sharing
from api.core.operations.permissions.stored_grants import find_stored_grants
from cluster.limits import Limits
from metaraft.protocol.commands.buckets import DeleteBucket
from tests.api.cli.jobs.running import with_steward
from tests.api.served_cluster import served
from tests.api.whole_cluster import refused, running_cluster
from tests.polling import TIMEOUT_S

B = "/buckets/photos"


class Team:
    """The bucket `photos`, with the file `docs/team/a`."""

    def __init__(self, trilith, site, operator):
        self.trilith, self.site, self.cluster = trilith, site, site.cluster
        self.operator = ("--endpoint", operator.endpoint)

    async def add_user(self, name, resource, permissions="read"):
        words = ("user", "add", name, "--bucket", resource, "--permissions", permissions, "--json", *self.operator)
        made = json.loads((await self.trilith(*words)).stdout)
        return {"AWS_ACCESS_KEY_ID": made["access_key"], "AWS_SECRET_ACCESS_KEY": made["secret_key"]}

    async def send(self, method, path, body):
        return await self.cluster.call(method, path, msgspec.json.encode(body), app=self.cluster.apps.operator)

    async def grants(self):
        return await all_grants(self.cluster)


async def all_grants(cluster):
    found = await find_stored_grants(cluster.apps.meta, Call(ANONYMOUS, trio.current_time() + TIMEOUT_S, ""))
    return {one.access_key or one.holder.name: [*one.permissions.resources] for one in found}


@asynccontextmanager
async def running_team(monkeypatch):
    async with with_steward(monkeypatch) as (trilith, site), served(site.cluster, operator=True) as operator:
        await site.put("docs/team/a")
        yield Team(trilith, site, operator)


async def test_no_route_grants_a_partial_name_unless_it_is_asked_to(monkeypatch, tmp_path):
    async with running_team(monkeypatch) as team:
        words, name = ("--bucket", "photos/docs/team", "--permissions", "read"), "photos/docs/team"
        for command in (
            ("user", "add", "ann", *team.operator),
            ("user", "set", "ann", *team.operator),
            ("key", "add", "ann", "--access-key", "KEY", *team.operator),
            ("group", "add", "team"),
            ("group", "set", "team"),
        ):
            said = (await team.trilith(*command, *words, code=1)).stderr
            assert "write 'photos/docs/team/' for the folder, or add --partial-name" in said
            await team.trilith(*command, *words, "--partial-name")
        assert await team.grants() == {"ann": [name], "KEY": [name], "team": [name]}

        grant = {"buckets": [name], "rights": ["read"]}
        for method, path, body in (
            ("POST", "/users", grant | {"name": "ben"}),
            ("PUT", "/users/ann", {"grants": [grant]}),
            ("POST", "/users/ann/keys", grant),
        ):
            assert "partial_name" in refused(await team.send(method, path, body), 400, "PartialName")["message"]

        async def apply(text, code=0):
            (file := tmp_path / "site.toml").write_text(text)
            return await team.trilith("apply", str(file), *team.operator, code=code)

        for table in ("user.ann", "group.team", "key.KEY"):
            await apply(f'[{table}]\nrights = {{ "{name}" = ["read", "list"] }}')  # this name is in force already
            other = f'[{table}]\nrights = {{ "photos/do" = ["read"] }}\n'
            assert "partial_name = true" in (await apply(other, code=1)).stderr
            await apply(other + "partial_name = true")
        exported = (await team.trilith("export", *team.operator)).stdout
        assert exported.count("partial_name = true") == 3
        assert (await apply(exported)).stdout == "nothing to change\n"


async def test_the_plans_say_what_happens_to_sharing_and_change_nothing(monkeypatch):
    async with running_team(monkeypatch) as team:
        trilith = team.trilith
        await team.add_user("ann", "photos/docs/team/")
        await team.add_user("ben", "photos/docs/team-secret/")
        await trilith("share", "photos/docs/team/", "--public")
        link = json.loads((await trilith("share", "photos/docs/team/a", "--revocable", "--json")).stdout)["id"]
        ending = ["public access to photos/docs/team/ ends", f"the link {link} to photos/docs/team/a ends"]
        for words, lines in (
            (("rm", "-r", "photos/docs/team"), [*ending, "the access of the user ann to photos/docs/team/ ends"]),
            (("rm", "photos/docs/team/a"), ending[1:]),
            (("mv", "photos/docs/team/a", "photos/b"), ending[1:]),
            (
                ("mv", "-r", "photos/docs/team", "photos/crew"),
                [*ending, "the access of the user ann to photos/docs/team/ moves to photos/crew/"],
            ),
        ):
            assert [
                one["text"] for one in json.loads((await trilith(*words, "-n", "--json")).stdout)["sharing"]
            ] == lines
            assert "\n".join(lines) in (await trilith(*words, "-n")).stderr
        said = (await trilith("bucket", "remove", "-r", "photos", "-n")).stderr
        assert "the access of the user ben to photos/docs/team-secret/ ends" in said
        assert [*await team.site.contents()] == ["docs/team/a"]

        await trilith("rm", "-r", "photos/docs/team", "--keep-sharing")
        assert link in (await trilith("share", "photos", "--list")).stdout
        assert "ann" in await team.grants()
        assert ending[0] in (await trilith("rm", "-r", "photos/docs/team")).stderr  # the folder has no objects left
        assert await team.grants() == {"ben": ["photos/docs/team-secret/"]}
        assert (await trilith("share", "photos", "--list")).stdout == ""


async def test_a_link_to_an_object_ends_with_the_object(monkeypatch):
    async with running_team(monkeypatch) as team:
        for words in (("rm", "photos/k"), ("mv", "photos/k", "photos/l")):
            await team.site.put("k")
            query = (await team.trilith("share", "photos/k", "--revocable")).stdout.strip().partition("?")[2]
            await team.site.delete("k")
            await team.site.put("k")
            assert (await team.cluster.call("GET", f"/photos/k?{query}", key=None)).status == 200
            await team.trilith(*words)
            await team.site.put("k")
            assert (await team.cluster.call("GET", f"/photos/k?{query}", key=None)).status == 403


async def test_a_user_can_neither_move_sharing_nor_end_it_outside_the_own_folder(monkeypatch):
    async with running_team(monkeypatch) as team:
        ann = await team.add_user("ann", "photos/docs/", "read,list,write,delete")
        ben = await team.add_user("ben", "photos/docs/team/")
        await team.add_user("cat", "photos/other/")
        before = await team.grants()
        for user, status, changes in ((ben, 403, None), (ann, 200, [])):
            key = {"authorization": f"Bearer {':'.join(user.values())}"}
            response = await team.site.send("POST", "/removals", {"prefixes": ["other/"]}, key=key)
            assert (response.status, response.json.get("changes")) == (status, changes)
        assert await team.grants() == before
        said = (await team.trilith("mv", "-r", "photos/docs/team", "photos/docs/pay", **ann)).stderr
        assert said == "the access of a user to photos/docs/team/ ends\n"
        assert "photos/docs/ stays" in (await team.trilith("rm", "-r", "photos/docs/", **ann)).stderr
        assert await team.grants() == {"ann": ["photos/docs/"], "cat": ["photos/other/"]}


async def test_a_user_of_one_folder_is_told_how_to_list_it(monkeypatch):
    async with running_team(monkeypatch) as team:
        for name, permissions, has_hint in (("ben", "read,list", True), ("cat", "read", False)):
            user = await team.add_user(name, "photos/docs/team/", permissions)
            key = {"authorization": f"Bearer {':'.join(user.values())}"}
            response = await team.site.send("GET", "/objects", None, key=key)
            assert response.status == 403
            assert ("name that folder with its final slash" in response.json["message"]) == has_hint


async def test_permissions_never_move_to_earlier_content_or_another_bucket(monkeypatch):
    async with running_team(monkeypatch) as team:
        await team.trilith("bucket", "set", "photos", "--versioning")
        await team.site.put("used/secret")
        await team.site.delete("used/secret")
        for number, (permissions, target) in enumerate(
            (
                ("read", "photos/used"),
                ("read", "default/new"),
                ("read,past", "photos/new"),
                ("read,list", "photos/" + "x" * 1000),
            )
        ):
            await team.site.put("docs/team/a")
            await team.add_user(f"user{number}", "photos/docs/team/", permissions)
            assert "docs/team/ ends" in (await team.trilith("mv", "-r", "photos/docs/team", target)).stderr
            assert await team.grants() == {}


async def test_a_refused_rename_and_written_policies_keep_their_sharing(monkeypatch):
    async with running_team(monkeypatch) as team:
        await team.add_user("ann", "photos/docs/team/")
        await team.site.put("docs/team/b", "docs/team/c", "docs/team/d", "crew/d")
        await team.trilith("mv", "-r", "photos/docs/team", "photos/crew", code=8)
        assert await team.grants() == {"ann": ["photos/docs/team/"]}
        statement = {"Sid": "Mine", "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
        policy = {"Statement": [statement | {"Resource": "arn:aws:s3:::photos/docs/team/*"}]}
        await team.site.done("PUT", "/policy", policy)
        assert "docs/team/ stays, because" in (await team.trilith("rm", "-r", "photos/docs")).stderr
        assert await team.site.done("GET", "/policy") == policy


async def test_a_concurrent_change_of_permissions_is_not_overwritten(monkeypatch):
    async with running_team(monkeypatch) as team:
        grant, usual = {"buckets": ["photos/docs/team/", "photos/old/"], "rights": ["read"]}, sharing.remove_links
        await team.send("POST", "/users", grant | {"name": "ann"})

        async def change_first(*given):
            await team.send("PUT", "/users/ann", grant | {"buckets": ["photos/docs/team/", "photos/new/"]})
            await usual(*given)

        monkeypatch.setattr(sharing, "remove_links", change_first)
        await team.trilith("rm", "-r", "photos/docs/team")
        assert await team.grants() == {"ann": ["photos/new/"]}


async def test_permissions_end_with_their_bucket_on_every_page_of_holders():
    async with running_cluster(limits=Limits(disk_reserve_bytes=0, scan_rows_max=2)) as cluster:
        for bucket in ("box", "box2"):
            await cluster.put(f"/buckets/{bucket}")
        for name in "abc":
            grant, key = {"buckets": ["box", "box2/a/"], "rights": ["read"]}, {"access_key": f"KEY{name}"}
            await cluster.done("POST", "/users", grant | {"name": name}, app=cluster.apps.operator)
            await cluster.done("POST", f"/users/{name}/keys", grant | key, app=cluster.apps.operator)
        await cluster.done("DELETE", "/buckets/box")
        await cluster.commit(DeleteBucket("box2"))  # all that S3's DeleteBucket does
        assert await all_grants(cluster) == {one: ["box2/a/"] for name in "abc" for one in (name, f"KEY{name}")}
