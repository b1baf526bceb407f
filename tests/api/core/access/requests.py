"""Random policies and requests from a small vocabulary, so that they often match: four of ten are allowed.

A caller, bucket or object is a dict of plain values, and a policy is a JSON document: `reference` takes them as they
are, and the `compile_` functions make the values of the real engine from them.
"""

import json

from api.core.access.policies import decision, document
from cluster.errors import Refused
from metaraft.protocol.iam.model import Grant, PublicAccessBlock
from tests.api.core.access import reference

ACCOUNTS = {"a" * 64: "111111111111", "b" * 64: "222222222222"}
OWNER, OTHER = ACCOUNTS
OPERATOR = "c" * 64

KEYS = ["a.jpg", "amy/a.jpg", "bob/b.txt", "public/a.jpg", "a:b/*"]
BUCKET_ACTIONS = ["ListBucket", "GetBucketPolicy", "PutBucketPolicy", "GetBucketAcl", "PutBucketAcl", "DeleteBucket"]
OBJECT_ACTIONS = ["GetObject", "GetObject", "PutObject", "DeleteObject", "GetObjectAcl", "PutObjectAcl"]
RARE_OBJECT_ACTIONS = ["GetObjectVersion", "DeleteObjectVersion", "GetObjectAttributes", "GetObjectTagging"]

ACTION_PATTERNS = [
    "*",
    "s3:*",
    "s3:*",
    "s3:Get*",
    "s3:*Object",
    "s3:?etObject*",
    "S3:getobject",
    "s3:*Bucket*",
    "s3:Put*",
]
RESOURCE_PATTERNS = [
    *["*", "arn:aws:s3:::*", "arn:aws:s3:::photos", "arn:aws:s3:::photos/*", "arn:aws:s3:::photos*"],
    *["arn:aws:s3:::photos/*.jpg", "arn:aws:s3:::photos/${aws:username}/*", "arn:aws:s3:::photos/public/*"],
    *["arn:aws:s3:::photos/${aws:username, 'public'}/*", "arn:aws:s3:::photos/?.jpg", "arn:aws:s3:::photos/a:b/${*}"],
    "arn:aws:s3:::photos/${aws:PrincipalTag/team}/*",
]
STRINGS = {
    "s3:prefix": ["", "amy/", "bob/", "public/"],
    "s3:x-amz-acl": ["private", "public-read"],
    "aws:username": ["amy", "bob"],
    "aws:PrincipalTag/team": ["amy", "red"],
    "aws:PrincipalType": ["Account", "User", "AssumedRole", "FederatedUser", "Anonymous"],
    "aws:PrincipalAccount": list(ACCOUNTS.values()),
    "aws:ResourceAccount": list(ACCOUNTS.values()),
    "s3:RequestObjectTagKeys": ["red", "green", "blue"],
}
STRING_PATTERNS = [
    "*",
    "a*",
    "?*",
    "p*",
    "${aws:username}",
    "${aws:username}/",
    "${aws:PrincipalTag/team}",
    "red",
    "*e*",
]
ARNS = [
    *["arn:aws:iam::111111111111:user/amy", "arn:aws:iam::*:user/*", "arn:aws:iam::111111111111:*", "arn:aws:*:*:*:*"],
    *["arn:aws:iam::222222222222:role/reader", "arn:aws:iam::111111111111:role/*", "arn:aws:iam::111111111111:root"],
    "arn:aws:iam::${aws:PrincipalAccount}:user/${aws:username}",
]
ADDRESSES = ["10.0.0.0/8", "10.1.2.3", "192.0.2.0/24", "2001:db8::/32", "0.0.0.0/0"]
DATES = ["2026-01-01T00:00:00Z", "2026-06-01T12:00:00Z", "1767225600", "2027-01-01T00:00:00+01:00"]


# ---- Policies


def policy(random, kind, allow=0.85):
    """A policy that the engine accepts."""
    while True:
        statements = [_statement(random, kind, allow) for _ in range(random.choice((1, 1, 2, 3)))]
        found = {"Statement": statements[0] if len(statements) == 1 and random.random() < 0.3 else statements}
        if random.random() < 0.9:
            found["Version"] = "2012-10-17"
        try:
            document.parse(json.dumps(found), kind, "photos")
        except Refused:
            continue
        return found


def _statement(random, kind, allow):
    found = {"Effect": "Allow" if random.random() < allow else "Deny"}
    broad = found["Effect"] == "Allow"
    if kind == "trust":
        found["Action"] = _some(random, ["sts:AssumeRole", "sts:*", "sts:Assume*", "sts:TagSession"])
    else:
        found["Action" if random.random() < 0.9 else "NotAction"] = _some(random, _actions(random, broad))
        found["Resource" if random.random() < 0.9 else "NotResource"] = _some(random, _resources(random, broad, kind))
    if kind != "identity":
        found["Principal" if random.random() < 0.85 else "NotPrincipal"] = _principal(random)
    if random.random() < (0.2 if broad else 0.7):
        found["Condition"] = dict(_condition(random) for _ in range(random.choice((1, 1, 2))))
    return found


def _some(random, values):
    chosen = random.sample(values, random.choice((1, 1, 2, 3)))
    return chosen[0] if len(chosen) == 1 and random.random() < 0.5 else chosen


def _actions(random, broad):
    exact = [f"s3:{name}" for name in BUCKET_ACTIONS + OBJECT_ACTIONS[1:] + RARE_OBJECT_ACTIONS]
    return ACTION_PATTERNS[:4] if broad and random.random() < 0.75 else ACTION_PATTERNS[3:] + exact


def _resources(random, broad, kind):
    every = RESOURCE_PATTERNS if kind == "identity" else RESOURCE_PATTERNS[2:]
    return every[:5] if broad and random.random() < 0.85 else every


def _principal(random):
    if random.random() < 0.5:
        return random.choice(("*", {"AWS": "*"}))
    if random.random() < 0.2:
        return {"CanonicalUser": random.choice((OWNER, OTHER))}
    names = [name for account in ACCOUNTS.values() for name in _principal_names(account)]
    return {"AWS": _some(random, names)}


def _principal_names(account):
    iam, sts = f"arn:aws:iam::{account}", f"arn:aws:sts::{account}"
    users = [f"{iam}:user/amy", f"{iam}:user/bob"]
    return [account, f"{iam}:root", *users, f"{iam}:role/reader", f"{sts}:assumed-role/reader/s1"]


def _condition(random):
    """An operator with its keys. Each key has an operator of its type: AWS defines no result for others."""
    family = random.choice(("String",) * 4 + ("Arn", "IpAddress", "Numeric", "Date", "Bool", "Null"))
    if family == "Null":
        return "Null", {random.choice(list(STRINGS)): random.choice(("true", "false"))}
    order = random.choice(("Equals", "NotEquals", "LessThan", "LessThanEquals", "GreaterThan", "GreaterThanEquals"))
    match family:
        case "String":
            operator = random.choice(
                ("Equals", "NotEquals", "EqualsIgnoreCase", "NotEqualsIgnoreCase", "Like", "NotLike")
            )
            key = random.choice(list(STRINGS))
            keys = {key: _some(random, STRINGS[key] + random.sample(STRING_PATTERNS, 3))}
            operator = random.choice(("String", "StringNot")) + operator
            if key == "s3:RequestObjectTagKeys":
                operator = random.choice(("ForAllValues:", "ForAnyValue:")) + operator
        case "Arn":
            operator = random.choice(("ArnEquals", "ArnLike", "ArnNotEquals", "ArnNotLike"))
            keys = {"aws:PrincipalArn": _some(random, ARNS)}
        case "IpAddress":
            operator, keys = random.choice(("IpAddress", "NotIpAddress")), {"aws:SourceIp": _some(random, ADDRESSES)}
        case "Numeric":
            operator, keys = f"Numeric{order}", {"s3:max-keys": random.choice(("10", "100", "100.0", 1000))}
        case "Date":
            operator, keys = f"Date{order}", {"aws:CurrentTime": random.choice(DATES)}
        case _:
            operator, keys = "Bool", {"aws:SecureTransport": random.choice(("true", "false", True))}
    return operator + ("IfExists" if random.random() < 0.2 else ""), keys


# ---- Callers, buckets and requests


def caller(random):
    kind = random.choice(("anonymous", *["root"] * 2, *["user"] * 5, *["session"] * 4))
    found = {"kind": kind, "account": "", "account_id": "", "arn": "", "parent_arn": "", "superuser": False}
    found |= {"identity": [], "boundary": None, "sessions": [], "key_policy": None, "facts": {}}
    if kind == "anonymous":
        return found
    found["account"] = random.choice((OWNER, OWNER, OWNER, OTHER))
    found["account_id"] = account = ACCOUNTS[found["account"]]
    limits = 0.15 if kind == "root" else 0.25
    found["sessions"] = [policy(random, "identity", 0.95) for _ in range(2) if random.random() < limits]
    found["key_policy"] = policy(random, "identity", 0.95) if random.random() < 0.1 else None
    if kind == "root":
        found["arn"] = f"arn:aws:iam::{account}:root"
        if random.random() < 0.2:
            found |= {"superuser": True, "account": OPERATOR, "account_id": "333333333333"}
            found["arn"] = "arn:aws:iam::333333333333:root"
        return found
    name = random.choice(("amy", "bob"))
    found["identity"] = [policy(random, "identity", 0.9) for _ in range(random.choice((0, 1, 2, 3, 3)))]
    found["boundary"] = policy(random, "identity", 0.95) if random.random() < 0.2 else None
    found["arn"] = f"arn:aws:iam::{account}:user/{name}"
    found["facts"] = {"aws:username": name}
    if random.random() < 0.5:
        found["facts"]["aws:principaltag/team"] = random.choice(STRINGS["aws:PrincipalTag/team"])
    if kind == "session":
        found["facts"].pop("aws:username")
        role = random.random() < 0.7
        found["parent_arn"] = f"arn:aws:iam::{account}:role/reader" if role else found["arn"]
        found["arn"] = f"arn:aws:sts::{account}:" + ("assumed-role/reader/s1" if role else f"federated-user/{name}")
    return found


def bucket(random):
    flags = {"ignore_acls": random.random() < 0.2, "restrict_buckets": random.random() < 0.15}
    return {
        "owner": OWNER,
        "account_id": ACCOUNTS[OWNER],
        "policy": policy(random, "bucket") if random.random() < 0.85 else None,
        "acl": _acl(random, OWNER),
        "ownership": random.choice(("BucketOwnerEnforced", "BucketOwnerPreferred", "ObjectWriter")),
        **flags,
    }


def stored(random):
    owner = random.choice((OWNER, OTHER))
    return {"owner": owner, "acl": _acl(random, owner)} if random.random() < 0.8 else None


def _acl(random, owner):
    grantees = (OWNER, OTHER, reference.EVERYBODY, reference.SIGNED)
    permissions = ("FULL_CONTROL", "READ", "WRITE", "READ_ACP", "WRITE_ACP")
    grants = [(random.choice(grantees), random.choice(permissions)) for _ in range(random.choice((0, 0, 1, 2)))]
    return [(owner, "FULL_CONTROL"), *grants]


def request(random):
    """An action, a resource and the condition keys of the request."""
    context = {
        "aws:currenttime": random.choice(("2026-01-01T00:00:00Z", "2026-07-01T00:00:00Z")),
        "aws:sourceip": random.choice(("10.1.2.3", "192.0.2.7", "198.51.100.1", "2001:db8::1")),
        "aws:securetransport": random.choice(("true", "false")),
    }
    if random.random() < 0.3:
        action, arn = random.choice(BUCKET_ACTIONS), "arn:aws:s3:::photos"
        if action == "ListBucket":
            context["s3:max-keys"] = random.choice(("10", "100", "1000"))
            if random.random() < 0.7:
                context["s3:prefix"] = random.choice(STRINGS["s3:prefix"])
    else:
        action = random.choice(OBJECT_ACTIONS + RARE_OBJECT_ACTIONS)
        arn = f"arn:aws:s3:::photos/{random.choice(KEYS)}"
        if action.startswith("Put") and random.random() < 0.7:
            context["s3:x-amz-acl"] = random.choice(STRINGS["s3:x-amz-acl"])
        if action == "PutObject" and random.random() < 0.7:
            tags = STRINGS["s3:RequestObjectTagKeys"]
            context["s3:requestobjecttagkeys"] = tuple(random.sample(tags, random.randrange(4)))
    return f"s3:{action}", arn, context


def request_without_bucket(random):
    """As `request`, for actions that are on no bucket that exists."""
    users = [f"arn:aws:iam::{account}:user/{name}" for account in ACCOUNTS.values() for name in ("amy", "bob")]
    pairs = [("s3:ListAllMyBuckets", "arn:aws:s3:::*"), ("s3:CreateBucket", "arn:aws:s3:::photos")]
    action, arn = random.choice([*pairs, ("iam:GetUser", random.choice(users)), ("iam:ListUsers", "*")])
    return action, arn, request(random)[2]


def role(random):
    account = random.choice((OWNER, OTHER))
    arn = f"arn:aws:iam::{ACCOUNTS[account]}:role/writer"
    return {
        "arn": arn,
        "account": account,
        "account_id": ACCOUNTS[account],
        "trust_policy": policy(random, "trust", 0.9),
    }


# ---- The real engine


def compile_caller(found):
    def parse(each):
        return each and document.parse(json.dumps(each), "identity")

    return decision.Caller(
        kind=found["kind"],
        account=found["account"],
        account_id=found["account_id"],
        arn=found["arn"],
        parent_arn=found["parent_arn"],
        superuser=found["superuser"],
        identity_policies=tuple(
            decision.AttachedPolicy(f"{n}", parse(each)) for n, each in enumerate(found["identity"])
        ),
        boundary=parse(found["boundary"]),
        session_policies=tuple(map(parse, found["sessions"])),
        key_policy=parse(found["key_policy"]),
        facts=found["facts"],
    )


def compile_bucket(found):
    return decision.Bucket(
        owner=found["owner"],
        account_id=found["account_id"],
        policy=found["policy"] and document.parse(json.dumps(found["policy"]), "bucket", "photos"),
        acl=tuple(Grant(*each) for each in found["acl"]),
        ownership=found["ownership"],
        block=PublicAccessBlock(False, found["ignore_acls"], False, found["restrict_buckets"]),
    )


def compile_object(found):
    return found and decision.StoredObject(found["owner"], tuple(Grant(*each) for each in found["acl"]))


def compile_role(found):
    return decision.Role(**found | {"trust_policy": document.parse(json.dumps(found["trust_policy"]), "trust")})
