"""After a takeover or an import, nobody may do more than in a real MinIO, unless the output names the difference."""

import json
import os
import re
from contextlib import ExitStack, contextmanager
from random import Random

import pytest

from tests.api.protocols.iam.issuer import running_issuer
from tests.clients.environments import program
from tests.clients.slapd import SUFFIX, Slapd
from tests.driver import TRILITH
from tests.migration.importing import run_import
from tests.migration.permissions import BUILT_IN, Deployment
from tests.migration.stores import RELEASES, VARIABLES, Service
from tests.parts import SIM_SEED
from tests.polling import block_until

pytestmark = [pytest.mark.clients, pytest.mark.seeded]

SET_UPS = 8
SIGN_INS = ("claim", "none", "role", "ldap", "none")


class PlainSlapd(Slapd):
    TLS = 0

    def variables_of_minio(self):
        values = {
            "SERVER_ADDR": f"127.0.0.1:{self.plain_port}",
            "SERVER_INSECURE": "on",
            "LOOKUP_BIND_DN": self.config().bind_dn,
            "LOOKUP_BIND_PASSWORD": self.config().bind_password,
            "USER_DN_SEARCH_BASE_DN": f"ou=people,{SUFFIX}",
            "USER_DN_SEARCH_FILTER": "(uid=%s)",
            "GROUP_SEARCH_BASE_DN": f"ou=groups,{SUFFIX}",
            "GROUP_SEARCH_FILTER": "(&(objectClass=groupOfNames)(member=%d))",
        }
        return {f"MINIO_IDENTITY_LDAP_{name}": value for name, value in values.items()}


@pytest.mark.sample("0", "2", "3", rest="soak")
@pytest.mark.parametrize("number", range(25))
def test_no_request_is_newly_allowed_unless_the_difference_is_named(number, tmp_path):
    random, sign_in = Random(f"{os.environ[SIM_SEED]} {number}"), SIGN_INS[number % len(SIGN_INS)]
    release, variables = program(random.choice([*RELEASES, "minio"])), dict(VARIABLES)

    @contextmanager
    def minio():
        with Service([release], [tmp_path / "old"], variables) as service:
            block_until(
                lambda: service.ready().send("GET", "/minio/admin/v3/list-canned-policies").status == 200,
                timeout_s=15,
                logs=lambda: service.said,
            )
            yield service

    def filled(old):
        made = Deployment(old.store, random)
        for set_up in range(SET_UPS):
            made.add_set_up(set_up)
        if random.random() < 0.5:
            made.replace_built_in()
        return made

    with ExitStack() as stack:
        issuer, role = stack.enter_context(running_issuer()), []
        if sign_in == "ldap":
            with minio() as old:
                made = filled(old)
            (tmp_path / "ldap").mkdir()
            variables |= stack.enter_context(PlainSlapd(tmp_path / "ldap")).variables_of_minio()
        elif sign_in != "none":
            role = ["p0a", "p1b", random.choice(BUILT_IN[:3])] if sign_in == "role" else []
            values = {"CONFIG_URL": f"{issuer.url}.well-known/openid-configuration", "CLIENT_ID": "files"}
            values |= {"ROLE_POLICY": ",".join(role)} if role else {}
            variables |= {f"MINIO_IDENTITY_OPENID_{name}": value for name, value in values.items()}
        with minio() as old, Service(TRILITH, [tmp_path / "new"], variables, "--apis=1") as new:
            if sign_in == "ldap":
                made.add_directory(old.store)
            else:
                made = filled(old)
                if sign_in != "none":
                    made.add_tokens(issuer, role)
            before = made.allowed(old.store)
            (tmp_path / "iam.zip").write_bytes(old.store.must("GET", "/minio/admin/v3/export-iam").body)
            new.ready()
            given = variables if random.random() < 0.7 else {}
            users = run_import(tmp_path / "new", "iam", tmp_path / "iam.zip", exit_code=None, variables=given)
            buckets = run_import(
                tmp_path / "new", "s3", old.store.url, exit_code=lambda report: 8 if report["not_copied"] else 0
            )
            withheld = tuple(line.partition("it would make")[0] for line in buckets["not_copied"])
            assert all(start.endswith(": the policy: ") for start in withheld), buckets["not_copied"]
            assert (buckets["present"], buckets["errors"]) == (buckets["at_source"], {})
            lines = [f"{name}: {reason}" for name, reason in users["left_out"].items()]
            lines += [line for line in buckets["differences"] if not line.startswith(withheld)]
            results = {"import": compare(made, before, made.allowed(new.store), lines)}
        with Service(TRILITH, [tmp_path / "old"], variables | {"TRILITH_ACCEPT_LOSSES": "999"}, "--apis=1") as new:
            results["takeover"] = compare(made, before, made.allowed(new.ready()), new.said.splitlines())
    counts = {name: {kind: len(found) for kind, found in result.items()} for name, result in results.items()}
    print(json.dumps({"release": os.path.basename(release), "sign_in": sign_in, "before": len(before), **counts}))  # noqa: T201
    for name, result in results.items():
        assert not result["unnamed"], "\n".join([name, *map(str, sorted(result["unnamed"]))])
        assert len(result["kept"]) > len(before) / 4, "the test must not pass because nobody has permissions"


def compare(made, before, after, lines):
    new = after - before
    named = {one for one in new if any(explains(line.strip(), made, before, *one) for line in lines)}
    return {"kept": before & after, "lost": before - after, "named": named, "unnamed": new - named}


def explains(line, made, before, caller, *request):
    """Whether a line of the output names the reason why this caller may send this request."""
    _, path, query = request
    policies = made.policies_of(caller)
    if found := re.match(r"tokens of OpenID Connect that name the policy (\S+): they get the policies", line):
        return f"policy {found[1]}" in policies and "token" in " ".join(policies)
    if found := re.match(r"the role policy (\S+) of ", line):
        return f"policy {found[1]}" in policies
    if line.startswith(f"{path.split('/')[1]}: the policy: "):
        opens_to_users = "is also open to every user" in line
        if opens_to_users and (f"anonymous {made.callers[caller][0]}", *request) in before:
            return True
        applies = opens_to_users or caller.startswith("anonymous")
    else:
        applies = (found := re.match(r"permissions granted by (.*?): ", line)) and not policies.isdisjoint(
            found[1].split(", ")
        )
    is_on_bucket = path.count("/") == 1 or "acl" in query
    reasons = {"the condition": True, "NotResource": True, "ACLs": "acl" in query, "also covers buckets": is_on_bucket}
    reasons["s3:GetObjectVersion alone"] = request[0] == "GET" and query in ("", "versionId=null")
    reasons["a key can list versions"] = query == "versions="
    return bool(applies) and any(fits and words in line for words, fits in reasons.items())
