"""A second implementation of the access rules, to compare the real one with: slow and obvious, on plain JSON documents.

It was written from the documentation of AWS alone, and shares no code with `api/core/access`. Each rule names its page:

* [logic] IAM User Guide, 'Policy evaluation logic'; [cross] 'Cross-account policy evaluation logic'
* [operators] 'Condition operators'; [multi] 'Conditions with multiple context keys or values'
* [single] 'Single-valued vs. multivalued context keys'; [variables] 'Variables and tags'
* [principal] 'Principal'; [not principal] 'NotPrincipal'; [resource] 'Resource'
* [object] S3 User Guide, 'How Amazon S3 authorizes a request for an object operation'; [acl] 'ACL overview'
* [public] 'Blocking public access to your Amazon S3 storage'; [ownership] 'Controlling ownership of objects'
"""

import ipaddress
import re
from datetime import datetime
from decimal import Decimal

EVERYBODY = "http://acs.amazonaws.com/groups/global/AllUsers"
SIGNED = "http://acs.amazonaws.com/groups/global/AuthenticatedUsers"

BUCKET_ACL = {
    "READ": ["s3:ListBucket", "s3:ListBucketVersions", "s3:ListBucketMultipartUploads"],
    "WRITE": ["s3:PutObject"],
    "READ_ACP": ["s3:GetBucketAcl"],
    "WRITE_ACP": ["s3:PutBucketAcl"],
}
OBJECT_ACL = {
    "READ": ["s3:GetObject", "s3:GetObjectVersion"],
    "WRITE": [],
    "READ_ACP": ["s3:GetObjectAcl", "s3:GetObjectVersionAcl"],
    "WRITE_ACP": ["s3:PutObjectAcl", "s3:PutObjectVersionAcl"],
}
"""[acl], 'Mapping of ACL permissions and access policy permissions'."""

OF_OBJECT = [action for actions in OBJECT_ACL.values() for action in actions]
OF_OBJECT += ["s3:GetObjectAttributes", "s3:GetObjectVersionAttributes"]
DELETIONS = ["s3:DeleteObject", "s3:DeleteObjectVersion"]
POLICY_ACTIONS = ["s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy"]


def allowed(caller, action, arn, context, bucket=None, stored=None):
    """Whether the request is allowed. All arguments are plain: see `tests.api.core.access.requests`."""
    request = action, arn, request_context(caller, context, bucket)
    if bucket is None and (account := (arn != "*" and arn.split(":")[4]) or caller["account_id"]):
        request[2]["aws:resourceaccount"] = request[2]["s3:resourceaccount"] = account
    if refused_by_caller(caller, request):
        return False
    if bucket is None:  # only S3 and STS have policies of resources, so resources of other accounts are out of reach
        at_home = caller["superuser"] or arn == "*" or arn.split(":")[4] in ("", caller["account_id"])
        return at_home and allowed_by_caller(caller, request)

    owns_bucket = caller["superuser"] or caller["account"] == bucket["owner"]
    # S3 API reference, PutBucketPolicy: the root of the owner's account can always do these three.
    corrects_policy = owns_bucket and caller["kind"] == "root" and action in POLICY_ACTIONS
    if bucket["policy"] and not corrects_policy and find(bucket["policy"], "Deny", request, caller):
        return False
    # [public] RestrictPublicBuckets: only authorized users of the bucket owner's account have access.
    if bucket["restrict_buckets"] and bucket["policy"] and is_public(bucket["policy"]) and not owns_bucket:
        return False

    # [object] 'Object context': the owner of an object decides, which the bucket's owner cannot replace.
    owner = bucket["owner"]
    if stored and bucket["ownership"] != "BucketOwnerEnforced" and action in OF_OBJECT:
        owner = stored["owner"]
    grants = granted_by_acl(caller, action, bucket, stored)
    if bucket["policy"] and owner == bucket["owner"]:
        grants |= granted_by_policy(bucket["policy"], request, caller)
    own = caller["superuser"] or caller["account"] == owner
    return granted(caller, request, grants, own) or (own and allowed_by_caller(caller, request))


def may_assume(caller, action, role, context):
    """Whether the caller may assume a role. [logic] "IAM role trust policies ... must explicitly allow access"."""
    request = action, role["arn"], request_context(caller, context, None) | {"aws:resourceaccount": role["account_id"]}
    if refused_by_caller(caller, request) or find(role["trust_policy"], "Deny", request, caller):
        return False
    grants = granted_by_policy(role["trust_policy"], request, caller)
    return caller["kind"] != "anonymous" and granted(caller, request, grants, caller["account"] == role["account"])


def refused_by_caller(caller, request):
    """[logic] 'Deny evaluation': one explicit deny, in any policy, is final.

    No page of AWS has policies of access keys: a key can do only what its policy allows.
    """
    policies = [*caller["identity"], *limits(caller), *([caller["key_policy"]] if caller["key_policy"] else [])]
    if any(find(policy, "Deny", request) for policy in policies):
        return True
    return bool(caller["key_policy"]) and not find(caller["key_policy"], "Allow", request)


def limits(caller):
    return [policy for policy in (caller["boundary"], *caller["sessions"]) if policy]


def within_limits(caller, request):
    return all(find(policy, "Allow", request) for policy in limits(caller))


def allowed_by_caller(caller, request):
    """[logic] An identity policy allows, and so do permissions boundary and session policies. Root needs none."""
    if caller["kind"] == "anonymous":
        return False
    by_identity = caller["kind"] == "root" or any(find(policy, "Allow", request) for policy in caller["identity"])
    return by_identity and within_limits(caller, request)


def granted(caller, request, grants, own):
    """Whether the policy or ACL of a resource, which names the caller in these ways, gives access."""
    if caller["kind"] == "anonymous":
        return "itself" in grants
    if not own:  # [cross] "The request is allowed only if both evaluations return a decision of Allow."
        return bool(grants) and allowed_by_caller(caller, request)
    # [logic] 'Resource-based policies', and its table about implicit denies in other policies.
    if "itself" in grants or ("its role or user" in grants and within_limits(caller, request)):
        return True
    return bool(grants) and allowed_by_caller(caller, request)


def request_context(caller, context, bucket):
    """[variables] 'Principal key values', and 'AWS global condition context keys'."""
    result = {key.lower(): value for key, value in {**context, **caller["facts"]}.items()}
    role = ":role/" in caller["parent_arn"]
    kinds = {"anonymous": "Anonymous", "root": "Account", "user": "User"}
    result["aws:principaltype"] = kinds.get(caller["kind"]) or ("AssumedRole" if role else "FederatedUser")
    if caller["kind"] != "anonymous":
        result["aws:principalaccount"] = caller["account_id"]
        result["aws:principalarn"] = caller["parent_arn"] if role else caller["arn"]
    else:
        result["aws:principalaccount"] = result["aws:userid"] = "anonymous"
    if bucket:
        result["aws:resourceaccount"] = result["s3:resourceaccount"] = bucket["account_id"]
    return result


# ---- Statements


def find(policy, effect, request, caller=None):
    """Whether a statement with this effect is about the request. Only policies of resources have principals."""
    return any(
        statement["Effect"] == effect
        and applies(policy, statement, request)
        and (caller is None or excepted(statement, caller) is False or bool(named(statement, caller)))
        for statement in listed(policy["Statement"])
    )


def granted_by_policy(policy, request, caller):
    """How the statements that allow a request name the caller."""
    grants = set()
    for statement in listed(policy["Statement"]):
        if statement["Effect"] == "Allow" and applies(policy, statement, request):
            if excepted(statement, caller) is False:  # [not principal] "allows all principals except the one named"
                grants.add("itself")
            grants |= named(statement, caller)
    return grants


def applies(policy, statement, request):
    action, arn, context = request
    variables = context if policy.get("Version") == "2012-10-17" else None
    if "Action" in statement:
        about = any(like(each.lower(), action.lower()) for each in listed(statement["Action"]))
    else:
        about = not any(like(each.lower(), action.lower()) for each in listed(statement["NotAction"]))
    if "Resource" in statement:
        on = any(like_arn(each, arn, variables) for each in listed(statement["Resource"]))
    else:  # a trust policy has neither
        on = not any(like_arn(each, arn, variables) for each in listed(statement.get("NotResource", [])))
    return about and on and conditions_hold(statement, context, variables) and valid(statement, variables)


def valid(statement, variables):
    """[variables] "Any attempt to match" a missing variable "fails and causes the statement to be invalid".

    For a Deny, and where a value that matches nothing allows less, it is enough that the value does not match.
    """
    if statement["Effect"] == "Deny" or variables is None:
        return True
    values = listed(statement.get("NotResource", []))
    for operator, keys in statement.get("Condition", {}).items():
        if "Not" in operator:
            values = values + [str(value) for each in keys.values() for value in listed(each)]
    return all(substitute(value, variables) is not None for value in values)


def names_of(caller):
    """What a Principal can call it, from itself to its account. [principal]"""
    account = {caller["account_id"], f"arn:aws:iam::{caller['account_id']}:root", caller["account"]}
    if caller["kind"] == "anonymous":
        return [set()]
    if caller["kind"] == "session":
        return [{caller["arn"]}, {caller["parent_arn"]}, account]
    own = account if caller["kind"] == "root" else {caller["arn"]}
    # A user's credentials with session policies are what [principal] calls an IAM federated user: the user is parent.
    return [set(), own, account] if caller["sessions"] else [own, set(), account]


def named(statement, caller):
    """[logic]: 'itself', 'its role or user', or its 'account', as a Principal element names it."""
    if "Principal" not in statement:
        return set()
    principals = principals_in(statement["Principal"])
    if "*" in principals:
        return {"itself"}
    levels = zip(("itself", "its role or user", "account"), names_of(caller), strict=False)
    return {level for level, names in levels if names & principals}


def excepted(statement, caller):
    """Whether a NotPrincipal excepts the caller; None without that element.

    [not principal] For a Deny, the ARNs of a session, its role and its account must all be there: "when the role or the
    account is explicitly denied access, the assumed role user might be unable to access the resource".
    """
    if "NotPrincipal" not in statement:
        return None
    principals = principals_in(statement["NotPrincipal"])
    levels = [bool(names & principals) for names in names_of(caller) if names]
    if "*" in principals or not levels:
        return "*" in principals
    return all(levels) if statement["Effect"] == "Deny" else any(levels)


def principals_in(element):
    if element == "*":
        return {"*"}
    return {each for kind in element for each in listed(element[kind])}


# ---- Conditions


def conditions_hold(statement, context, variables):
    """[multi] Operators, and keys of an operator, are combined by AND."""
    return all(
        condition_holds(operator, context.get(key.lower()), listed(values), variables)
        for operator, keys in statement.get("Condition", {}).items()
        for key, values in keys.items()
    )


def condition_holds(operator, found, values, variables):
    quantifier, _, operator = operator.rpartition(":")
    if operator == "Null":  # [operators] "`false`: the key exists and its value is not null"
        return any((not found) == (str(value).lower() == "true") for value in values)
    if_exists = operator.endswith("IfExists")
    operator = operator.removesuffix("IfExists")
    negated = "Not" in operator
    operator = operator.replace("Not", "")
    found = [] if found is None else [found] if isinstance(found, str) else list(found)
    if quantifier:  # [single] "... resolves to a null dataset, such as an empty string"
        found = [value for value in found if value]
    if not found:
        if if_exists or quantifier == "ForAllValues":
            return True
        return negated and not quantifier  # [single] ForAnyValue: "if the key does not exist, returns false"
    matches = [any(compare(operator, value, each, variables) for each in values) for value in found]
    if quantifier == "ForAllValues":
        return all(match != negated for match in matches)
    if quantifier == "ForAnyValue":
        return any(match != negated for match in matches)
    return any(matches) != negated  # [multi] values are combined by OR, those of a negated operator by NOR


def compare(operator, found, wanted, variables):
    """Whether a value of the request matches one of the policy. [operators]"""
    wanted = str(wanted).lower() if isinstance(wanted, bool) else str(wanted)
    if operator in ("StringEquals", "StringEqualsIgnoreCase"):
        pattern = substitute(wanted, variables)
        text = None if pattern is None else "".join(each[-1] for each in pattern)
        same = operator == "StringEquals"
        return text is not None and (text == found if same else text.lower() == found.lower())
    if operator == "StringLike":
        return like(wanted, found, variables)
    if operator in ("ArnEquals", "ArnLike"):
        return like_arn(wanted, found, variables)
    if operator == "Bool":
        return found.lower() == wanted.lower()
    if operator == "IpAddress":
        address, network = ipaddress.ip_network(found), ipaddress.ip_network(wanted, strict=False)
        return address.version == network.version and address.subnet_of(network)
    kind = Decimal if operator.startswith("Numeric") else moment
    left, right = kind(found), kind(wanted)
    return {
        "Equals": left == right,
        "LessThan": left < right,
        "LessThanEquals": left <= right,
        "GreaterThan": left > right,
        "GreaterThanEquals": left >= right,
    }[operator.removeprefix("Numeric").removeprefix("Date")]


def moment(text):
    return float(text) if text.isdecimal() and len(text) > 4 else datetime.fromisoformat(text).timestamp()


# ---- Patterns


def substitute(text, variables):
    """The characters of a pattern; those that stand for themselves are escaped. None if a variable has no value.

    [variables] "any attempt to match it fails"; `${*}`, `${?}` and `${$}` are the plain characters.
    """
    if variables is None:
        return list(text)
    result = []
    for part in re.split(r"(\$\{[^}]*\})", text):
        if not part.startswith("${"):
            result += part
            continue
        name, _, default = part[2:-1].partition(",")
        value = name if name in ("*", "?", "$") else variables.get(name.strip().lower())
        if value is None and default:
            value = default.strip().strip("'")
        if not isinstance(value, str):
            return None
        result += ["\\" + character for character in value]
    return result


def like(pattern, text, variables=None):
    characters = substitute(pattern, variables)
    return characters is not None and match(characters, text)


def match(pattern, text):
    if not pattern:
        return not text
    first, *rest = pattern
    if first == "*":
        return match(rest, text) or (text != "" and match(pattern, text[1:]))
    return text != "" and first in ("?", text[0], "\\" + text[0]) and match(rest, text[1:])


def like_arn(pattern, arn, variables):
    """[resource] "a wildcard cannot span segments". The last of six segments has all additional colons."""
    if pattern == "*":
        return True
    characters = substitute(pattern, variables)
    if characters is None or arn.count(":") < 5:
        return False
    for segment in arn.split(":", 5)[:5]:
        if ":" not in characters:
            return False
        colon = characters.index(":")
        if not match(characters[:colon], segment):
            return False
        characters = characters[colon + 1 :]
    return match(characters, arn.split(":", 5)[5])


# ---- ACLs and public access


def granted_by_acl(caller, action, bucket, stored):
    if bucket["ownership"] == "BucketOwnerEnforced":  # [ownership] "ACLs are disabled"
        return set()
    grants = set()
    lists = [(bucket["acl"], BUCKET_ACL)] + ([(stored["acl"], OBJECT_ACL)] if stored else [])
    for acl, actions in lists:
        for grantee, permission in acl:
            if bucket["ignore_acls"] and grantee in (EVERYBODY, SIGNED):  # [public] IgnorePublicAcls
                continue
            given = [each for name in actions if permission in (name, "FULL_CONTROL") for each in actions[name]]
            # [acl] "For the bucket and object owners of existing objects, also allows deletions"
            if acl is bucket["acl"] and permission in ("WRITE", "FULL_CONTROL"):
                given = given + (DELETIONS if stored and stored["owner"] == caller["account"] else [])
            if action not in given:
                continue
            if grantee == EVERYBODY:  # "anyone in the world"
                grants.add("itself")
            elif caller["kind"] != "anonymous" and grantee in (SIGNED, caller["account"]):
                grants.add("account")  # "represents all AWS accounts"; "the grantee cannot be an IAM user"
    return grants


FIXED_KEYS = [
    *["aws:principalarn", "aws:principalorgid", "aws:principalaccount", "aws:sourcearn", "aws:sourcevpc"],
    *["aws:sourcevpce", "aws:sourceowner", "aws:sourceaccount", "aws:userid", "s3:dataaccesspointaccount"],
    "s3:x-amz-server-side-encryption-aws-kms-key-id",
]


def is_public(policy):
    """[public] 'The meaning of "public"': not if each statement grants access only to fixed values."""
    return any(
        statement["Effect"] == "Allow"
        and ("NotPrincipal" in statement or "*" in principals_in(statement["Principal"]))
        and not any(
            fixed(operator, key.lower(), listed(values))
            for operator, keys in statement.get("Condition", {}).items()
            for key, values in keys.items()
        )
        for statement in listed(policy["Statement"])
    )


def fixed(operator, key, values):
    if operator == "IpAddress" and key == "aws:sourceip":
        networks = [ipaddress.ip_network(value, strict=False) for value in values]
        return all(each.is_private or each.prefixlen >= (8 if each.version == 4 else 32) for each in networks)
    operators = ("StringEquals", "StringEqualsIgnoreCase", "StringLike", "ArnEquals", "ArnLike")
    return operator in operators and key in FIXED_KEYS and not any(re.search(r"[*?]|\$\{", value) for value in values)


def listed(value):
    return value if isinstance(value, list) else [value]
