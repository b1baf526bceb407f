"""Generates users, groups, keys and policies in a real MinIO, changes them, and asks a store what each caller may do.

A set-up has two buckets, and users, groups, keys and policies of its own. The set-ups of one deployment share its
built-in policies and its settings for LDAP or OpenID Connect.
"""

import base64
import hashlib
import json
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

from api.operator.minio.admin.encryption import _PBKDF2_AES, _encrypt_or_decrypt_body
from tests.api.protocols.iam.issuer import token_of
from tests.clients import slapd
from tests.migration.filling import put

SECRET = "the-secret"
BUILT_IN = ("readwrite", "readonly", "writeonly", "diagnostics", "consoleAdmin")

_ON_OBJECTS = (
    *("GetObject", "GetObject", "PutObject", "DeleteObject", "GetObjectVersion", "DeleteObjectVersion"),
    *("GetObjectTagging", "PutObjectTagging", "GetObjectVersionTagging", "PutObjectVersionTagging"),
    "AbortMultipartUpload",
)
_ON_BUCKETS = ("ListBucket", "ListBucket", "ListBucketVersions", "GetBucketPolicy", "PutBucketPolicy", "DeleteBucket")
_ON_BOTH = ("*", "*", "Get*", "Put*", "Delete*", "List*")
_ROLE = "arn:minio:iam:::role/" + base64.urlsafe_b64encode(hashlib.sha1(b"files").digest()).decode().rstrip("=")


class Deployment:
    """`callers` maps each caller to the number of its set-up and to a function that signs in at a store. `holds` has
    the names of all policies that each caller, group or key was ever given."""

    def __init__(self, store, random):
        self.store, self.random = store, random
        self.callers, self.holds, self._parents = {}, defaultdict(set), defaultdict(set)
        self._policies = []
        # Some releases store a statement with NotAction, and then cannot load any policy.
        statement = {"Effect": "Allow", "NotAction": ["s3:GetObject"], "Resource": ["arn:aws:s3:::*"]}
        self._admin("add-canned-policy", {"name": "trial"}, {"Version": "2012-10-17", "Statement": [statement]})
        self._negates = self._admin("list-canned-policies", method="GET")
        assert self._admin("remove-canned-policy", {"name": "trial"}, method="DELETE")

    def add_set_up(self, number):
        random = self.random
        users, groups = [f"u{number}{one}" for one in "abc"], [f"g{number}{one}" for one in "ab"]
        for bucket in _buckets(number):
            put(self.store, f"/{bucket}")
            for key in _keys(number):
                put(self.store, f"/{bucket}/{key}", b"x", {"x-amz-tagging": "team=red"} if key == "open/a" else None)
            for _ in range(4 * (random.random() < 0.6)):  # MinIO refuses many of the generated policies
                if self.store.send("PUT", f"/{bucket}", {"policy": ""}, self._document(number, bucket)).status == 204:
                    break
        odd = random.choice([f"P{number}a", f"p{number}:a", f"p{number}d", f"p{number}d", "ReadOnly"])
        names = [*(f"p{number}{one}" for one in "abc"), odd]
        self._policies.append([name for name in names if self._create_policy(name, number)])
        self.callers[f"anonymous {number}"] = number, lambda _: None
        for user in users:
            self._add_user(user, number)
            self._attach(user, number)
        for group in groups:
            self._join(group, random.sample(users, random.randint(1, 2)))
            self._attach(group, number, is_group=True)
        self._add_key(f"k{number}a", random.choice(users), number)
        self._add_key(f"k{number}b", random.choice([*users, self.store.key[0]]), number)
        for _ in range(random.randint(1, 4)):
            self._change(number, random.choice(users), random.choice(groups))

    def replace_built_in(self):
        self._create_policy(self.random.choice(BUILT_IN[:3]), self.random.randrange(len(self._policies)))

    def some_policies(self, number):
        names = self._policies[number] * 3 + [*BUILT_IN[:3], self.random.choice(BUILT_IN)]
        return sorted({self.random.choice(names) for _ in range(self.random.randint(1, 3))})

    def add_tokens(self, issuer, role):
        """Users of OpenID Connect. Their tokens name policies, unless the issuer has the policies in `role`."""
        for number in range(len(self._policies)):
            for name in (f"u{number}a", f"web{number}"):
                policies = role or [*self.some_policies(number), "absent"]
                self.holds[caller := f"token {name}"] |= {*policies}
                token = token_of(issuer.url, sub=name, preferred_username=name, policy=",".join(policies))
                form = {"Action": "AssumeRoleWithWebIdentity", "WebIdentityToken": token}
                self.callers[caller] = number, _session(form | ({"RoleArn": _ROLE} if role else {}))
                self._add_key(f"k-of-{name}", caller, number, self.callers[caller][1](self.store))

    def add_directory(self, store):
        """Users of LDAP, with policies for some of them and of their groups. `store` is MinIO after its restart."""
        self.store = store
        for person in ("ann", "bob", "eve", "007"):
            number, caller = self.random.randrange(len(self._policies)), slapd.person(person)
            self._parents[caller] |= {slapd.group(name) for name, members in slapd.GROUPS.items() if person in members}
            self._attach(caller, number)
            self._attach(self.random.choice(sorted(self._parents[caller])), number, is_group=True)
            form = {"Action": "AssumeRoleWithLDAPIdentity", "LDAPUsername": person, "LDAPPassword": slapd.PASSWORD}
            self.callers[caller] = number, _session(form)
            self._add_key(f"k-of-{person}", caller, number, self.callers[caller][1](self.store))

    def policies_of(self, caller):
        """How a note names each policy that may decide a request of this caller."""
        own = {f"key {caller}", *(f"policy {name}" for name in self.holds[caller])}
        return own.union(*map(self.policies_of, self._parents[caller]))

    def allowed(self, store):
        """Each caller with each request that a store allows. No request changes anything."""

        def of_caller(caller):
            number, sign_in = self.callers[caller]
            key, found = sign_in(store), []
            for method, path, query in () if key == () else _requests(number):  # () if the sign-in was refused
                response = _send(store, key, method, path, query)
                assert response.status < 500 or response.status == 501, (caller, method, path, query, response)
                if response.status not in (401, 403):
                    found.append((caller, method, path, urlencode(query)))
                elif b"<Code>InvalidAccessKeyId<" in response.body:
                    break
            return found

        with ThreadPoolExecutor(16) as threads:  # Trilith delays its answer to an unknown key
            return set().union(*threads.map(of_caller, self.callers))

    def _admin(self, call, query=None, document=None, *, method="PUT", key=None, sealed=False):
        key, body = key or self.store.key, b"" if document is None else json.dumps(document).encode()
        if sealed:
            head = bytes(32) + bytes([_PBKDF2_AES]) + bytes(8)  # Argon2 would take most of the test's time
            body = head + _encrypt_or_decrypt_body(key[1], head, body, encrypts=True)
        return _send(self.store, key, method, f"/minio/admin/v3/{call}", query, body).status < 300

    def _create_policy(self, name, number):
        documents = (json.loads(self._document(number)) for _ in range(5))
        return any(self._admin("add-canned-policy", {"name": name}, document) for document in documents)

    def _add_user(self, name, number):
        assert self._admin("add-user", {"accessKey": name}, {"secretKey": SECRET, "status": "enabled"}, sealed=True)
        self.callers[name] = number, lambda _: (name, SECRET)

    def _attach(self, holder, number, *, is_group=False):
        names = self.some_policies(number) if self.random.random() < 0.8 else []
        self.holds[holder] |= {*names}
        query = {"policyName": ",".join(names), "userOrGroup": holder, "isGroup": str(is_group).lower()}
        self._admin("set-user-or-group-policy", query)

    def _join(self, group, users, *, leaves=False):
        self._admin("update-group-members", None, {"group": group, "members": users, "isRemove": leaves})
        for user in users:
            self._parents[user].add(group)

    def _add_key(self, name, parent, number, session=None):
        fields = {"accessKey": name, "secretKey": SECRET} | ({"targetUser": parent} if session is None else {})
        if self.random.random() < 0.5:
            fields["policy"] = json.loads(self._document(number))
        if session != () and self._admin("add-service-account", None, fields, key=session, sealed=True):
            self.callers[name] = number, lambda _: (name, SECRET)
            self._parents[name].add(parent)

    def _change(self, number, user, group):
        random, key = self.random, {"accessKey": f"k{number}{self.random.choice('ab')}"}
        policy = random.choice(self._policies[number] or ["absent"])
        match random.randrange(10):
            case 0:
                self._admin("set-user-status", {"accessKey": user, "status": "disabled"})
            case 1:
                self._admin("set-group-status", {"group": group, "status": "disabled"})
            case 2:
                self._admin("remove-user", {"accessKey": user}, method="DELETE")
                if random.random() < 0.7:
                    self._add_user(user, number)
            case 3:
                self._join(group, [user], leaves=True)
            case 4:
                self._attach(user, number)
            case 5:
                self._create_policy(policy, number)
            case 6:
                self._admin("remove-canned-policy", {"name": policy}, method="DELETE")
            case 7:
                self._admin("update-service-account", key, {"newStatus": "off"}, method="POST", sealed=True)
            case 8:
                change = {"newPolicy": json.loads(self._document(number))}
                self._admin("update-service-account", key, change, method="POST", sealed=True)
            case _:
                self._admin("delete-service-account", key, method="DELETE")

    def _document(self, number, bucket=None):
        """A policy for users, or for a bucket."""
        statements = [self._statement(number, bucket, "Allow") for _ in range(self.random.randint(1, 3))]
        statements += [self._statement(number, bucket, "Deny")] * (self.random.random() < 0.45)
        return json.dumps({"Version": "2012-10-17", "Statement": statements})

    def _statement(self, number, own_bucket, effect):
        random, user = self.random, f"u{number}a"
        if not own_bucket and random.random() < 0.08:
            actions = random.sample(["admin:ListUsers", "admin:ListGroups", "admin:ServerInfo", "admin:*"], 1)
            return {"Effect": effect, "Action": actions}
        bucket = own_bucket or random.choice([*_buckets(number) * 4, f"s{number}-*", f"s{number}*logs"])
        objects = [f"{bucket}/{one}" for one in ("*", "*", "open/*", "${aws:username}/*", "${aws:userid}/*", "?pen/a")]
        choices, resources = random.choice(
            [
                (_ON_OBJECTS, [random.choice(objects)]),
                (_ON_BUCKETS, [random.choice([bucket, bucket, f"{bucket}/*"])]),
                (_ON_BOTH + _ON_OBJECTS + _ON_BUCKETS, [bucket, random.choice(objects)]),
                (_ON_BOTH, [random.choice([bucket, *objects])]),
            ]
        )
        statement = {
            "Effect": effect,
            "NotAction" if self._negates and random.random() < 0.1 else "Action": [
                f"s3:{one}" for one in random.sample(choices, 2)
            ],
            "NotResource" if random.random() < 0.04 else "Resource": [f"arn:aws:s3:::{one}" for one in resources],
        }
        if own_bucket:
            statement["Principal"] = {"AWS": random.choice([["*"]] * 6 + [[f"arn:aws:iam:::user/{user}"], ["*", user]])}
        if random.random() < 0.35:
            text = random.choice(["StringEquals", "StringNotEquals", "StringLike", "StringNotLike"])
            operator, key, value = random.choice(
                [
                    (text, "aws:username", random.choice([user, "u*", "*", "ann"])),
                    (text, "aws:userid", random.choice([user, "anonymous", "*"])),
                    (text, "aws:principaltype", random.choice(["Anonymous", "User", "AssumedRole"])),
                    (text, "s3:prefix", random.choice(["open/", "open/*", "${aws:username}/*", "", "*"])),
                    (text, "s3:prefix", random.choice(["open/", "open/*", "${aws:username}/*", "", "*"])),
                    (text, "aws:Referer", random.choice(["https://shop/*", "*"])),
                    (text, "s3:ExistingObjectTag/team", "red"),
                    (text, "jwt:preferred_username", user),
                    (text, "ldap:username", random.choice(["ann", user])),
                    ("Null", random.choice(["aws:username", "s3:prefix", "aws:Referer"]), random.choice([True, False])),
                    ("Bool", "aws:SecureTransport", random.choice(["true", "false"])),
                    (random.choice(["IpAddress", "NotIpAddress"]), "aws:SourceIp", "127.0.0.0/8"),
                ]
            )
            statement["Condition"] = {operator: {key: [value]}}
        return statement


def _buckets(number):
    return f"s{number}-data", f"s{number}-logs"


def _keys(number):
    return "open/a", f"u{number}a/a", "anonymous/a"


def _requests(number):
    """Method, path and query. The writes name things that do not exist, or have no valid body."""
    null = {"versionId": "null"}
    for bucket in _buckets(number):
        for query in ({}, {"prefix": "open/"}, {"prefix": f"u{number}a/"}, {"versions": ""}, {"policy": ""}):
            yield "GET", f"/{bucket}", query
        yield "PUT", f"/{bucket}", {"policy": ""}
        yield "DELETE", f"/{bucket}", {}
        first, *others = (f"/{bucket}/{key}" for key in _keys(number))
        yield from (("GET", path, {}) for path in others)
        for query in ({}, null, {"tagging": ""}, {"tagging": ""} | null, {"acl": ""}):
            yield "GET", first, query
        yield "PUT", f"{others[0]}bsent", {"partNumber": "1", "uploadId": "absent"}
        yield "PUT", f"{first}bsent", {"partNumber": "1", "uploadId": "absent"}
        for query in ({}, null):
            yield "DELETE", f"{first}bsent", query
    for call in ("groups", "list-canned-policies"):
        yield "GET", f"/minio/admin/v3/{call}", {}


def _send(store, key, method, path, query, body=b""):
    headers = {"x-amz-security-token": key[2]} if key and key[2:] else None
    body = body or (b"x" if method == "PUT" and not path.startswith("/minio/") else b"")
    return store._replace(key=key and key[:2]).send(method, path, query, body, headers)


def _session(form):
    def sign_in(store):
        body = urlencode(form | {"Version": "2011-06-15"})
        response = store.fetch("/", "POST", body, {"content-type": "application/x-www-form-urlencoded"})
        assert response.status < 500, response
        names = ("AccessKeyId", "SecretAccessKey", "SessionToken") if response.status == 200 else ()
        return tuple(response.body.decode().split(f"<{name}>")[1].partition("<")[0] for name in names)

    return sign_in
