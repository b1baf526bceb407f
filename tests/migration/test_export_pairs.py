"""Exports generated clusters into prepared buckets of real MinIO, SeaweedFS, Garage and Trilith.

Each pair is exported, changed on both sides, and exported again with random options. After each export, nothing that
only the target had is gone unless the owner named it, nothing private is public, no protection is weaker unless the
plan said so, and exit code 0 means that both stores are equal.
"""

import json
import os
from collections import Counter
from random import Random
from uuid import UUID

import pytest
import trio

from tests.folders import short_folder
from tests.migration import exporting
from tests.migration.export_oracle import BucketState, contents, list_buckets, list_entries, read_bucket, without_ids
from tests.migration.exporting import HOLD, ONLY_ANONYMOUS, WITH_LOCK, export, retention, set_policy, statement
from tests.migration.filling import put, upload
from tests.parts import SIM_SEED

pytestmark = [pytest.mark.clients, pytest.mark.seeded]

PAIRS_PER_STORE = 60

USUAL_KEYS = ("a", "b.txt", "public/page", "public/deep/image", "private/wages", "private/empty")
ODD_KEYS = (
    *("a/b", "public", "folder/", "public/", "/a", "private//wages", "public/../private/wages", "./a", "a\\b"),
    *("ü ñ+%20&=?#", "<tag>'\"", " space ", "trailing.", "x" * 200, "A"),
)
ABSENT = BucketState({}, set(), set())


@pytest.fixture(scope="module", params=["minio", "seaweedfs", "garage", "trilith"])
def target(request):
    with short_folder() as folder, exporting.real_target(request.param, folder) as running:
        yield running


@pytest.mark.sample(every=20, rest="soak")
@pytest.mark.parametrize("number", range(PAIRS_PER_STORE))
async def test_an_export_destroys_exposes_and_weakens_nothing(target, number, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    seed = f"{os.environ[SIM_SEED]} {target.kind} {number}"
    async with exporting.empty_cluster(seed) as source:
        pair = Pair(Random(seed), source, target, f"pair{number}")
        try:
            await trio.to_thread.run_sync(pair.run)
        finally:
            await trio.to_thread.run_sync(pair.clean_target)
            print(json.dumps({"store": target.kind, **pair.counts}))  # noqa: T201


class Pair:
    """A source and a target. `had` has all contents that the source has ever had, and `foreign` the protections that
    the target's owner has set, both by the bucket's name at the target."""

    def __init__(self, random, source, target, prefix):
        self.random, self.source, self.target, self.kind = random, source, target.store, target.kind
        self.names = {f"{prefix}-{letter}": f"{prefix}-{letter}" for letter in "ab"[: random.choice([1, 1, 2])]}
        if random.random() < 0.2:
            self.names[f"{prefix}-a"] = f"{prefix}-renamed"
        self.buckets = [*self.names.values(), f"{prefix}-theirs"]
        self.keys = [*random.sample(USUAL_KEYS, 4), *random.sample(ODD_KEYS, random.choice([0, 0, 2, 4]))]
        self.had, self.foreign = {name: set() for name in self.buckets}, {name: set() for name in self.buckets}
        self.version_ids = {name: {} for name in self.buckets}  # of the keys that MinIO may hide
        self.locked, self.counts = set(), Counter()

    def chance(self, probability):
        return self.random.random() < probability

    def run(self):
        for name, there in self.names.items():
            self.create_source_bucket(name)
            if self.chance(0.6):
                self.create_target_bucket(there)
        is_whole = self.chance(0.4)
        if is_whole and self.chance(0.6):
            self.create_target_bucket(self.buckets[-1])
        self.export_and_judge(is_whole, deletes=self.chance(0.3), repeats=False)
        for name in [*self.names]:
            self.change_objects(name, self.random.randint(1, 4))
            if self.chance(0.4):
                self.set_access(name)
            if self.chance(0.3) and self.names[name] in list_buckets(self.target):
                self.add_foreign_objects(self.names[name], locks=False)
        if len(self.names) > 1 and (last := [*self.names][-1]) not in self.locked and self.chance(0.4):
            remove_bucket(self.source, last)
            del self.names[last]
        if self.chance(0.35):  # the owner agrees to everything, so that many exports end with exit code 0
            self.export_and_judge(is_whole and self.kind != "minio", deletes=True, consent=1, repeats=True)
        else:
            self.export_and_judge(is_whole, deletes=self.chance(0.6), repeats=True)

    # ---- the source

    def create_source_bucket(self, name):
        mode = self.random.choice(["plain", "plain", "versioned", "versioned", "suspended", "locked"])
        put(self.source, f"/{name}", headers=WITH_LOCK if mode == "locked" else {})
        self.locked |= {name} if mode == "locked" else set()
        if mode == "locked" and self.chance(0.4):
            exporting.set_default_retention(self.source, name, 7)
        if mode in ("versioned", "suspended"):
            self.change_objects(name, self.random.randint(0, 2))
            exporting.set_versioning(self.source, name)
        self.change_objects(name, self.random.randint(2, 6))
        if mode == "suspended":
            exporting.set_versioning(self.source, name, "Suspended")
            self.change_objects(name, 2)
        self.set_access(name)

    def change_objects(self, name, count):
        for _ in range(count):
            key, entries = self.random.choice(self.keys), list_entries(self.source, name)
            if entries and self.chance(0.3):
                key, version_id, _ = self.random.choice(sorted(entries, key=lambda one: one[0]))
                self.source.send("DELETE", f"/{name}/{key}", {"versionId": version_id} if self.chance(0.4) else {})
                continue
            body = b"" if key.endswith(("/", "empty")) or self.chance(0.1) else self.random.randbytes(20)
            headers = {"content-type": "text/plain", "x-amz-meta-from": "here"}
            headers |= {"x-amz-tagging": "kind=test"} if self.chance(0.15) else {}
            headers |= self.random.choice([{}, HOLD, retention("GOVERNANCE")]) if name in self.locked else {}
            if body and self.chance(0.1):
                upload(self.source, f"/{name}/{key}", [body], headers)
            else:
                put(self.source, f"/{name}/{key}", body, headers)
            self.had[self.names[name]].add((key, body))

    def set_access(self, name):
        read, listing = statement("Allow", "s3:GetObject", f"{name}/*"), statement("Allow", "s3:ListBucket", name)
        denial = statement("Deny", "s3:GetObject", f"{name}/private/*", **ONLY_ANONYMOUS)
        office = read | {"Condition": {"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}}}
        part = statement("Allow", "s3:GetObject", f"{name}/public/*")
        statements = self.random.choice([[], [], [], [read], [read], [read, listing], [read, denial], [part], [office]])
        for setting in ("publicAccessBlock", "policy", "website"):
            self.source.must("DELETE", f"/{name}", {setting: ""})
        if statements:
            set_policy(self.source, name, *statements)
        if self.chance(0.15):
            exporting.block_public_access(self.source, name)
        if self.chance(0.3 if self.kind == "garage" else 0.1):
            exporting.set_website(self.source, name)

    # ---- the target

    def create_target_bucket(self, name):
        target, is_garage = self.target, self.kind == "garage"
        has_lock = not is_garage and self.chance(0.25)
        put(target, f"/{name}", headers=WITH_LOCK if has_lock else {})
        if not is_garage and not has_lock and self.chance(0.3):
            self.add_foreign_objects(name, locks=False)
            exporting.set_versioning(target, name)
        if self.chance(0.7):
            self.add_foreign_objects(name, locks=has_lock)
        if has_lock and self.chance(0.5):
            exporting.set_default_retention(target, name, 30)
        if is_garage and self.chance(0.2):
            exporting.set_website(target, name)
        if not is_garage and self.chance(0.35):
            denial = statement("Deny", "s3:PutObject", f"{name}/frozen/*")
            read = statement("Allow", "s3:GetObject", f"{name}/*")
            set_policy(target, name, *self.random.choice([[denial], [read], [read, denial]]))
        if self.kind == "trilith" and self.chance(0.4):
            exporting.block_public_access(target, name)
        self.foreign[name] = read_bucket(target, name).protections

    def add_foreign_objects(self, name, *, locks):
        for key in self.random.sample([*self.keys, "theirs", "private/theirs", "theirs-empty"], 2):
            others = [one[0] for one in list_entries(self.target, name)] if self.kind == "seaweedfs" else []
            if any(key.lstrip("./").startswith(f"{one}/") or one.startswith(f"{key}/") for one in others):
                continue  # SeaweedFS would damage the object whose key becomes a folder
            body = b"" if key.endswith(("/", "empty")) else self.random.randbytes(20)
            choices = [{}, HOLD, HOLD, retention("GOVERNANCE"), retention("GOVERNANCE")]
            choices += [] if self.kind == "seaweedfs" else [retention("COMPLIANCE")]  # a bucket uses up its volumes
            headers = {"content-type": "text/csv"} | (self.random.choice(choices) if locks else {})
            response = self.target.send("PUT", f"/{name}/{key}", None, body, headers)  # it may refuse an odd key
            if self.kind == "minio":
                self.version_ids[name].setdefault(key, []).insert(0, response.headers.get("x-amz-version-id", "null"))

    def clean_target(self):
        for name in list_buckets(self.target) & {*self.buckets}:
            remove_bucket(self.target, name)

    # ---- the judgement

    def read_target(self):
        names = list_buckets(self.target)
        return {
            name: read_bucket(self.target, name, self.version_ids[name], is_garage=self.kind == "garage")
            if name in names
            else ABSENT
            for name in self.buckets
        }

    def export_and_judge(self, is_whole, *, deletes, repeats, consent=0.4):
        """`consent` is the probability with which the owner names a bucket, and passes `--bypass`."""
        here = {there: read_bucket(self.source, name) for name, there in self.names.items()}
        for name, state in here.items() if self.kind == "minio" else ():
            for key, versions in state.objects.items():
                ids = [one.version_id if one.version_id == "null" else str(UUID(one.version_id)) for one in versions]
                self.version_ids[name][key] = ids + self.version_ids[name].get(key, [])
        named = [name for name in self.buckets if deletes and self.chance(consent)]
        named = named if any(one.objects for one in here.values()) else []
        bypasses = deletes and self.chance(consent)
        words = [] if is_whole else [*self.names]
        words += (f"--rename={name}={there}" for name, there in self.names.items() if name != there)
        words += ["--delete"] * deletes + ["--bypass"] * bypasses + [f"--make-equal={name}" for name in named]

        before, plan = self.read_target(), {"weakened": {}}
        if deletes or self.chance(0.2):
            plan = export(self.source, self.target, *words, "--plan", code=None)
        report = export(self.source, self.target, *words, "--yes", code=None)
        after = self.read_target()
        print(words, plan, report, here, before, after, sep="\n")  # noqa: T201
        for name in self.buckets:
            self.judge_deletions(name, before[name], after[name], deletes, name in named, bypasses)
            self.judge_protections(name, before[name], after[name], plan, name in named)
            gained = after[name].public - before[name].public - here.get(name, ABSENT).public
            assert not gained, f"{name}: anonymous requests have gained access"
        assert deletes or not (plan["weakened"] or report["weakened"] or report["deleted"])
        assert report["in_cluster"] == sum(len(each) for one in here.values() for each in one.objects.values())
        for name, state in here.items():
            self.judge_arrival(name, state, after[name], report)
        if report["code"] == 0 and is_whole:
            assert list_buckets(self.target) == {*here}

        if repeats:
            again = export(self.source, self.target, *words, "--yes", code=None)
            assert (again["sent"], again["deleted"], again["present"]) == (0, 0, report["present"]), again
            assert again["code"] == report["code"], again
        self.counts.update(
            exports=1,
            with_delete=deletes,
            complete=not report["code"],
            sent=report["sent"],
            deleted=report["deleted"],
            weakened=len(report["weakened"]),
            foreign_kept=sum(len(contents(after[name]) - self.had[name]) for name in self.buckets),
            opened=sum(bool(after[name].public - before[name].public) for name in self.buckets),
        )

    def judge_deletions(self, name, before, after, deletes, is_named, bypasses):
        gone = contents(before) - contents(after)
        assert is_named or gone <= self.had[name], f"{name}: an object that only the target had is gone"
        for key, versions in before.objects.items():
            remaining = {one.version_id: one for one in after.objects.get(key, ())}
            for one in versions:
                assert deletes or one.version_id in (*remaining, None, "null"), f"{name}/{key}: a version is gone"
                if "COMPLIANCE" in one.lock or (one.lock and not bypasses):
                    assert {*one.lock} <= {*remaining[one.version_id].lock}, f"{name}/{key}: a lock is lifted"

    def judge_protections(self, name, before, after, plan, is_named):
        if after is ABSENT:
            assert before is ABSENT or f"bucket {name}" in plan["surplus"]["first"]
            assert is_named or before is ABSENT or name != self.buckets[-1], "a foreign bucket is gone"
            return
        for protection in before.protections - after.protections:
            assert f"{protection[0]} of {name}" in plan["weakened"], f"{name}: the plan did not name {protection}"
            # An export treats a setting as the source's as soon as both stores have had the same value.
            may_be_shared = protection[0] in ("versioning", "the public access block")
            assert is_named or may_be_shared or protection not in self.foreign[name], f"{name}: {protection} is gone"

    def judge_arrival(self, name, here, there, report):
        if report["code"] == 0:
            assert without_ids(there.objects) == without_ids(here.objects), f"{name} differs after exit code 0"
        for key, versions in here.objects.items() if name not in report["errors"] else ():
            expected = versions[:1] if self.kind == "garage" or key.endswith("/") else versions
            missing = {(key, one.body) for one in expected if one.body is not None} - contents(there)
            assert not missing or f"{name}/{key}" in report["errors"], f"{name}/{key} is missing, and not reported"


def remove_bucket(store, name):
    """Remove a bucket, unless it has a version with a compliance retention."""
    store.send("DELETE", f"/{name}", {"policy": ""})
    for _ in range(2):  # a deletion can uncover a key that MinIO hides
        for key, version_id, _ in sorted(list_entries(store, name), key=lambda one: one[0], reverse=True):
            path, which = f"/{name}/{key}", {} if version_id is None else {"versionId": version_id}
            if store.send("DELETE", path, which).status >= 400:
                store.send("PUT", path, which | {"legal-hold": ""}, "<LegalHold><Status>OFF</Status></LegalHold>")
                store.send("DELETE", path, which, headers={"x-amz-bypass-governance-retention": "true"})
    for key in store.must("GET", f"/{name}", {"list-type": "2"}).texts("Contents")[::-1]:
        if key.endswith("/"):
            store.send("DELETE", f"/{name}/{key}")
    store.send("DELETE", f"/{name}")
