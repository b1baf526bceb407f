"""`trilith import iam`: creates the users of a MinIO cluster here, with the same access keys and secrets.

The users become IAM users in the account of the root key. That account also owns the buckets that the root key imports,
just as all buckets in MinIO belong to one account. A name that already exists is left unchanged, so the command can be
repeated.

Keys are created last. A user gets no keys if one of the user's policies with a Deny could not be attached, because the
user would have more rights than in MinIO.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click
import msgspec

from api.access.policies.minio import convert_policy, has_deny
from api.cli.importing.iam_export import BUILT_IN, Export, ExportedKey, ExportedUser, read_export
from api.cli.options import dir_option, json_option
from api.cli.output import print_json
from api.cli.users.iam import call_iam
from api.client.endpoint import Access, find
from api.client.http import Client
from api.client.ports import find_operator
from api.client.progress import shown
from api.client.s3 import S3Client, reason_of, root_of
from api.s3.protocol import xml
from cluster.errors import Refused
from cluster.exit_codes import CommandExit

_EXISTS = frozenset({"EntityAlreadyExists", "KeyExists"})
_FULL_ACCESS = "arn:aws:iam::aws:policy/AmazonS3FullAccess"
_POLICY_NAME = "imported"
_FORM = {"content-type": "application/x-www-form-urlencoded"}


@click.command("iam")
@click.argument("file")
@json_option
@click.option("--operator-endpoint", help="URL of the operator port, if a proxy gives it another.")
@click.option("--endpoint", help="URL of the object port; keys from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY.")
@dir_option("a local cluster")
def iam(file: str, as_json: bool, operator_endpoint: str | None, endpoint: str | None, directory: str | None) -> None:
    """Create the users, groups and policies in FILE, from `mc admin cluster iam export`.

    Needs the root key. Access keys and secrets stay the same.
    """
    if endpoint is None and operator_endpoint is not None:
        raise click.UsageError("--operator-endpoint needs --endpoint")
    export = read_export(Path(file))
    access = find(directory, endpoint)
    operator = find_operator(directory, operator_endpoint or endpoint)
    with S3Client(access, service="iam") as client, Client(operator) as keys:
        result = Creation(client, keys, access, export)
        result.run()
    if as_json:
        print_json({"created": result.created, "existing": result.existing, "left_out": result.left_out})
    else:
        click.echo("created: " + ", ".join(f"{count} {kind}" for kind, count in result.created.items()))
        if result.existing:
            click.echo(f"unchanged, because they exist: {shown(', '.join(result.existing))}")
        for name, reason in result.left_out.items():
            click.echo(f"left out: {shown(name)}: {shown(reason)}")
    if result.is_incomplete:
        raise SystemExit(CommandExit.INCOMPLETE)


class Creation:
    """Creates the users, groups, policies and keys of an export. `left_out` maps each one that was not created to the
    reason."""

    def __init__(self, client: S3Client, operator: Client, access: Access, export: Export) -> None:
        self._client = client
        self._operator = operator
        self._access = access
        self._export = export
        self._arns: dict[str, str] = {}
        self._empty_policies: set[str] = set()
        self._missing_denies: dict[str, str] = {}  # user -> a policy with a Deny that the user lacks
        self.created = {"users": 0, "keys": 0, "groups": 0, "policies": 0}
        self.existing: list[str] = []
        self.left_out: dict[str, str] = {}
        self.is_incomplete = False

    def run(self) -> None:
        """Create everything in the export. Raises Refused (AccessDenied) and Unavailable."""
        export = self._export
        mapped = [*export.user_policies.values(), *export.group_policies.values()]
        used = {name for names in mapped for name in names}
        account = self._account()
        for name, document in export.policies.items():
            if name in BUILT_IN and name not in used:
                self.left_out[f"policy {name}"] = "built into MinIO, and nobody has it"
            else:
                self._try(f"policy {name}", partial(self._policy, name, document, account))
        users = [name for name in export.users if self._try(f"user {name}", partial(self._user, name))]
        for name, group in export.groups.items():
            if not self._try(f"group {name}", partial(self._group, name)):
                self._note_missing(group.members or (), self._group_policies(name))
        for name in users:
            self._try(f"key {name}", partial(self._own_key, name, export.users[name]))
        for access_key, key in export.keys.items():
            self._try(f"key {access_key}", partial(self._key, access_key, key))
        for name in export.external:
            self.left_out[name] = "a user or group of LDAP, OpenID Connect or an identity plugin"

    def _try(self, what: str, create: Callable[[], object]) -> bool:
        """Call `create`, and return whether `what` exists afterwards. A refusal is recorded in `left_out`."""
        try:
            create()
        except Refused as error:
            if error.code in ("AccessDenied", "InvalidClientTokenId", "SignatureDoesNotMatch"):
                raise
            self.left_out[what] = reason_of(error)
            self.is_incomplete = True
            return False
        return True

    def _call(self, action: str, **parameters: str) -> xml.Node:
        return call_iam(self._client, action, **parameters)

    def _account(self, access_key: str | None = None, secret_key: str | None = None) -> str:
        """The number of the account of an access key, by default the root key. Raises Refused if the key is wrong."""
        access = self._access
        if access_key is not None and secret_key is not None:
            access = replace(access, access_key=access_key, secret_key=secret_key)
        with S3Client(access, service="sts") as client:
            answer = client.send("POST", "/", b"Action=GetCallerIdentity&Version=2011-06-15", {}, _FORM).body()
        result = xml.parse(answer, root_of(answer)).find("GetCallerIdentityResult")
        return "" if result is None else result.value("Account") or ""

    def _new(self, what: str, kind: str, create: Callable[[], object]) -> None:
        try:
            create()
            self.created[kind] += 1
        except Refused as error:
            if error.code not in _EXISTS:
                raise
            self.existing.append(what)

    def _new_entity(self, kind: str, name: str) -> None:
        """Create a `User` or `Group`, unless it exists."""
        self._refuse_namesake(kind, name)
        create = partial(self._call, f"Create{kind}", **{f"{kind}Name": name})
        self._new(f"{kind.lower()} {name}", f"{kind.lower()}s", create)

    def _refuse_namesake(self, kind: str, name: str) -> None:
        """Raises Refused if the name means a user or group that is spelt otherwise. MinIO tells such names apart and
        IAM does not, so the one would get the rights of the other."""
        try:
            result = xml.required_child(self._call(f"Get{kind}", **{f"{kind}Name": name}), f"Get{kind}Result")
        except Refused as error:
            if error.code == "NoSuchEntity":
                return
            raise
        stored = xml.required_child(result, kind).value(f"{kind}Name")
        if stored != name:
            raise Refused("NameTaken", f"its name differs only in letter case from the {kind.lower()} {stored}")

    def _add_member(self, group: str, user: str) -> None:
        self._refuse_namesake("User", user)
        self._call("AddUserToGroup", GroupName=group, UserName=user)

    def _policy(self, name: str, document: Mapping[str, Any], account: str) -> None:
        text, dropped = convert_policy(document)
        if dropped:
            self.left_out[f"in policy {name}"] = f"{', '.join(dropped)}: actions that only MinIO has"
        if text:
            self._new(
                f"policy {name}", "policies", lambda: self._call("CreatePolicy", PolicyName=name, PolicyDocument=text)
            )
            self._arns[name] = f"arn:aws:iam::{account}:policy/{name}"
        else:
            self._empty_policies.add(name)

    def _attach_all(self, kind: str, name: str, policies: tuple[str, ...], users: tuple[str, ...]) -> None:
        for policy in policies:
            if not self._try(f"policy {policy} of {kind.lower()} {name}", partial(self._attach, kind, name, policy)):
                self._note_missing(users, (policy,))

    def _attach(self, kind: str, name: str, policy: str) -> None:
        if policy in self._arns:
            self._call(f"Attach{kind}Policy", **{f"{kind}Name": name, "PolicyArn": self._arns[policy]})
        elif policy not in self._empty_policies:
            raise Refused("NoSuchPolicy", "the policy was not imported")

    def _note_missing(self, users: tuple[str, ...], policies: tuple[str, ...]) -> None:
        for policy in policies:
            if has_deny(self._export.policies.get(policy, {})):
                self._missing_denies |= dict.fromkeys(users, policy)

    def _user(self, name: str) -> None:
        self._new_entity("User", name)
        self._attach_all("User", name, self._export.user_policies.get(name, ()), (name,))

    def _group(self, name: str) -> None:
        group, policies = self._export.groups[name], self._group_policies(name)
        self._new_entity("Group", name)
        for member in group.members or ():
            add = partial(self._add_member, name, member)
            if not self._try(f"member {member} of group {name}", add):
                self._note_missing((member,), policies)
        self._attach_all("Group", name, policies, group.members or ())
        if group.status != "enabled":
            self.left_out[f"policies of group {name}"] = "the group is disabled"

    def _group_policies(self, name: str) -> tuple[str, ...]:
        return self._export.group_policies.get(name, ()) if self._export.groups[name].status == "enabled" else ()

    def _own_key(self, name: str, user: ExportedUser) -> None:
        self._add_key(name, {"access_key": name, "secret_key": user.secret}, active=user.status == "enabled")

    def _key(self, access_key: str, key: ExportedKey) -> None:
        """Import an additional key of a user. A key of MinIO's root user becomes a separate user with all rights on
        buckets, because this cluster's root key cannot have additional keys."""
        if key.is_external:
            self.left_out[f"key {access_key}"] = f"its user {key.parent} is one of LDAP, OpenID Connect or a plugin"
            return
        expires = _expiry(key.expiration)
        if expires is not None and expires <= datetime.now(UTC):
            self.left_out[f"key {access_key}"] = "it has expired"
            return
        body: dict[str, Any] = {"access_key": access_key, "secret_key": key.secret}
        body["description"] = key.description or key.name
        if expires is not None:
            body["expires"] = expires.isoformat()
        text = convert_policy(key.session_policy)[0] if key.session_policy else ""
        if key.session_policy and not text:
            raise Refused("NoRights", "its policy has only actions of MinIO")
        owner, parent = key.parent, self._export.users.get(key.parent)
        if parent is None:
            owner = access_key
            self._new_entity("User", owner)
            if text:
                self._call("PutUserPolicy", UserName=owner, PolicyName=_POLICY_NAME, PolicyDocument=text)
            else:
                self._call("AttachUserPolicy", UserName=owner, PolicyArn=_FULL_ACCESS)
        elif text:
            body["policy"] = msgspec.json.decode(text)
        self._add_key(owner, body, active=key.status == "on" and (parent is None or parent.status == "enabled"))

    def _add_key(self, user: str, body: dict[str, Any], *, active: bool) -> None:
        """Add a key. If the key already exists and is to be active, it must have the same secret."""
        if (policy := self._missing_denies.get(user)) is not None:
            raise Refused("MissingDeny", f"its user {user} would have more rights without the policy {policy}")
        access_key, existing = body["access_key"], len(self.existing)
        path = f"/users/{quote(user, safe='')}/keys"
        self._new(f"key {access_key}", "keys", lambda: self._send("POST", path, body))
        if not active:
            self._send("PUT", f"/keys/{quote(access_key, safe='')}", {"active": False})
        elif len(self.existing) > existing:
            try:
                self._account(access_key, body["secret_key"])
            except Refused:
                message = "this access key exists already, with another secret key"
                raise Refused("KeyExists", message) from None

    def _send(self, method: str, path: str, body: dict[str, Any]) -> None:
        self._operator.send_json(method, path, body).body()


def _expiry(text: str | None) -> datetime | None:
    """When a key expires. MinIO writes the year 1 or 1970 for never."""
    try:
        found = None if text is None else datetime.fromisoformat(text)
    except ValueError:
        return None
    return None if found is None or found.year <= 1970 else found
