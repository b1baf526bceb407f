"""After any sequence of opening, closing, renaming and deleting, everybody can do exactly what the owner means.

The steps are commands, and the requests that the console's pages send. After each step the owner stores new files under
all names, and every caller tries to read, list and overwrite them.
"""

import itertools
import json
import os
from contextlib import asynccontextmanager
from random import Random

import pytest

from api.core.operations.permissions import bucket_access, sharing
from api.protocols.rest import buckets
from api.steward import job_batches
from tests.api.cli.jobs.running import with_steward
from tests.api.operator.console.signed_in import Browser
from tests.api.served_cluster import served
from tests.parts import SIM_SEED
from tests.security.owners_intent import ACTIONS, Intent

B = "/buckets/photos"
TOP = ("a/", "a-x/", "c/")
FOLDERS = (*TOP, "a/b/", "c/b/")
PERMISSIONS = ("read", "read,list", "write", "read,list,write,delete")


class Owner:
    """Takes random steps in the cluster and in the model."""

    def __init__(self, trilith, site, operator, website, seed):
        self.trilith, self.site, self.cluster, self.website = trilith, site, site.cluster, str(website)
        self.operator = ("--endpoint", operator.endpoint)
        self.console, self.random, self.intent = Browser(site.cluster), Random(seed), Intent()
        self.keys, self.objects, self.numbers = {"anonymous": None}, set(), itertools.count()
        self.has_website = False

    async def begin(self):
        await self.console.sign_in()
        for name in ("ann", "ben", "app"):
            await self.add_credentials(name, "user", "add", name, "--no-permissions")
        del self.keys["app"]
        await self.trilith("policy", "attach", "AmazonS3FullAccess", "--user", "app")
        await self.trilith("group", "add", "team", "ben")

    async def add_credentials(self, caller, *words):
        made = json.loads((await self.trilith(*words, "--json", *self.operator)).stdout)
        self.keys[caller] = made["access_key"], made["secret_key"]

    def in_console(self):
        return self.random.random() < 0.4

    async def page(self, method, path, body=None, *, fails=False):
        response = await self.console.call(method, path, body)
        assert response.status == 409 if fails else response.status < 300, response.body
        return response

    # ---- opening

    async def grant(self):
        caller, folders = self.random.choice(("ann", "ben", "key")), self.random.sample(FOLDERS, 2)
        given, names = self.random.choice(PERMISSIONS), [f"photos/{one}" for one in folders]
        words = ("--bucket", names[0], "--bucket", names[1], "--permissions", given)
        if caller == "key":
            await self.add_credentials("key", "key", "add", "app", *words)
        elif caller == "ben":
            await self.trilith("group", "set", "team", *words)
        elif self.in_console():
            await self.page("PUT", "/operator/users/ann", {"grants": [{"buckets": names, "rights": given.split(",")}]})
        else:
            await self.trilith("user", "set", "ann", *words, *self.operator)
        self.intent.grants[caller] = {one: {*given.split(",")} for one in folders}

    async def open_folder(self):
        folder, listing = self.random.choice(FOLDERS), self.random.random() < 0.5
        if self.in_console():
            await self.page("PUT", f"/rest{B}/public?folder={folder}", {"listing": listing})
        else:
            await self.trilith("share", f"photos/{folder}", "--public", *["--with-listing"] * listing)
        self.intent.public[folder] = listing

    async def add_link(self):
        folder = self.random.choice(FOLDERS)
        url = (await self.trilith("share", f"photos/{folder}", "--expires", "never")).stdout
        self.intent.links[url.strip().partition("?")[2]] = folder

    async def open_bucket(self):
        await self.trilith("bucket", "set", "photos", "--access", "public-read")
        self.intent.is_public = True

    async def publish(self):
        await self.trilith("website", "photos", self.website, "--public")
        self.intent.is_public &= self.intent.is_published or not self.has_website
        self.intent.is_published = self.has_website = True

    # ---- closing

    async def close(self, words, method, path, body=None, *, fails, code=0):
        if self.in_console():
            await self.page(method, f"/rest{B}{path}", body, fails=fails)
        else:
            await self.trilith(*words, code=1 if fails else code)

    async def close_folder(self):
        folder = self.random.choice([*self.intent.public] or FOLDERS)
        code = 3 if self.intent.public.pop(folder, None) is None else 0
        words, fails = ("share", f"photos/{folder}", "--private"), self.intent.is_folder_exposed(folder)
        await self.close(words, "DELETE", f"/public?folder={folder}", fails=fails, code=code)

    async def close_bucket(self):
        self.intent.is_public = self.intent.is_published = False
        words = ("bucket", "set", "photos", "--access", "private")
        await self.close(words, "PUT", "/access", {"access": "private"}, fails=bool(self.intent.public))

    async def unpublish(self):
        self.intent.is_published = self.has_website = False
        await self.close(("website", "photos", "--off"), "DELETE", "/website", fails=self.intent.is_public)

    async def revoke_link(self):
        for link in [link for link, folder in self.intent.links.items() if folder][:1]:
            await self.trilith("share", "photos", "--revoke", link)
            self.intent.links[link] = None

    # ---- renaming and deleting

    async def fill(self, folder):
        """Store one file, which a rename moves at once, or three, which need a job."""
        keys = [f"{folder}{next(self.numbers)}" for _ in range(self.random.choice((1, 3)))]
        await self.site.put(*keys)
        self.objects.update(keys)
        return sorted(key for key in self.objects if key.startswith(folder))

    async def delete_folder(self):
        keys = await self.fill(folder := self.random.choice(FOLDERS))
        if self.in_console():
            await self.page("POST", f"/rest{B}/removals", {"prefixes": [folder]})
            await self.page("POST", "/s3/photos?delete", {"Object": [{"Key": key} for key in keys]})
        else:
            await self.trilith("rm", "-r", f"photos/{folder}".removesuffix(self.random.choice(("/", ""))))
        self.objects.difference_update(keys)
        self.intent.remove(folder)

    async def delete_as_user(self):
        for folder in [one for one, given in self.intent.grants.get("ann", {}).items() if "delete" in given][:1]:
            self.objects.difference_update(await self.fill(folder))
            credentials = dict(zip(("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), self.keys["ann"], strict=True))
            await self.trilith("rm", "-r", f"photos/{folder}", **credentials)
            self.intent.remove(folder, by="ann")

    async def delete_objects(self):
        """Empty a folder in a way that leaves its sharing."""
        keys = await self.fill(folder := self.random.choice(FOLDERS))
        if self.in_console():
            await self.page("POST", "/s3/photos?delete", {"Object": [{"Key": key} for key in keys]})
        else:
            await self.trilith("sync", self.website, f"photos/{folder}", "--delete")
            await self.site.delete(f"{folder}index.html")
        self.objects.difference_update(keys)

    async def rename(self):
        old, new = self.random.sample(TOP, 2)
        moved = {key: new + key.removeprefix(old) for key in await self.fill(old)}
        if self.in_console():
            await self.page("POST", f"/rest{B}/removals", {"prefixes": [old], "to_prefix": new})
            steps = [{"op": "rename", "bucket": "photos", "key": moved[key], "source": {"key": key}} for key in moved]
            await self.page("POST", "/rest/_trilith/transactions", {"operations": steps})
        else:
            await self.trilith("mv", "-r", f"photos/{old}", f"photos/{new}")
        self.intent.remove(old, to=new, objects=self.objects)
        self.objects = {moved.get(key, key) for key in self.objects}

    async def recreate_bucket(self):
        await self.trilith("bucket", "remove", "-r", "photos")
        await self.trilith("bucket", "add", "photos")
        self.objects, self.has_website = set(), False
        self.intent.remove_bucket()

    # ---- comparing

    async def differences(self):
        """What somebody can do against the owner's intent, or cannot do despite it."""
        probes = [f"{folder}probe" for folder in (*FOLDERS, "a.")]
        await self.site.put(*probes)
        found = []
        for (caller, key), probe, action in itertools.product(self.keys.items(), probes, ACTIONS):
            name = probe.removesuffix("probe") if action == "list" else probe
            path = f"{B}/objects?prefix={name}" if action == "list" else f"{B}/objects/{name}"
            headers = key and {"authorization": f"Bearer {':'.join(key)}"}
            response = await self.cluster.call(
                *(("PUT", path, b"") if action == "write" else ("GET", path)), key=headers
            )
            assert response.status in (200, 201, 401, 403), response.body
            if (can := response.status < 300) != self.intent.allows(caller, action, name):
                found.append(f"{caller} {'can' if can else 'cannot'} {action} {name}")
        for (link, folder), probe in itertools.product([*self.intent.links.items()][-4:], probes):
            can = (await self.cluster.call("GET", f"/photos/{probe}?{link}", key=None)).status == 200
            if can != (folder is not None and probe.startswith(folder)):
                found.append(f"the link to {folder} {'can' if can else 'cannot'} read {probe}")
        await self.site.delete(*probes)
        return found


WEIGHTS = {
    Owner.grant: 6,
    Owner.open_folder: 3,
    Owner.add_link: 2,
    Owner.open_bucket: 1,
    Owner.publish: 1,
    Owner.close_folder: 1,
    Owner.close_bucket: 2,
    Owner.unpublish: 2,
    Owner.revoke_link: 1,
    Owner.delete_folder: 3,
    Owner.delete_as_user: 2,
    Owner.delete_objects: 2,
    Owner.rename: 4,
    Owner.recreate_bucket: 1,
}


@asynccontextmanager
async def owner_of_a_bucket(monkeypatch, website, seed):
    (website / "index.html").write_text("home")
    async with with_steward(monkeypatch) as (trilith, site), served(site.cluster, operator=True) as operator:
        await (owner := Owner(trilith, site, operator, website, seed)).begin()
        yield owner


async def first_difference(monkeypatch, website, seed):
    """The steps up to the first one after which the cluster differs from the model, and those differences."""
    async with owner_of_a_bucket(monkeypatch, website, seed) as owner:
        steps = owner.random.sample([*WEIGHTS], counts=WEIGHTS.values(), k=sum(WEIGHTS.values()))
        for number, step in enumerate(steps):
            await step(owner)
            if found := await owner.differences():
                return [one.__name__ for one in steps[: number + 1]], found
    return None


@pytest.mark.seeded
@pytest.mark.parametrize(
    "offset", [pytest.param(one, marks=pytest.mark.exhaustive if one else pytest.mark.slow) for one in range(20)]
)
async def test_everybody_can_do_exactly_what_the_owner_means(monkeypatch, tmp_path, offset):
    assert await first_difference(monkeypatch, tmp_path, int(os.environ.get(SIM_SEED, "1")) + offset) is None


async def do_nothing(*_given):
    return []


MUTANTS = {
    "links outlive their folder": (sharing, "remove_links", do_nothing),
    "a rename job leaves the sharing": (job_batches, "end_sharing", do_nothing),
    "permissions outlive their bucket": (buckets, "end_permissions_of_bucket", do_nothing),
    "public folders outlive their folder": (bucket_access.BucketAccess, "close_public_folders", do_nothing),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("mutant", MUTANTS)
async def test_the_model_notices_a_leak(monkeypatch, tmp_path, mutant):
    monkeypatch.setattr(*MUTANTS[mutant])
    for seed in range(1, 21):
        if found := await first_difference(monkeypatch, tmp_path, seed):
            break
    assert found is not None
    assert any(" can " in one for one in found[1]), found
