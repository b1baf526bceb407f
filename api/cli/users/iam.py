"""Calls of the IAM API, for the commands on groups and named policies."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from api.cli.output import say
from api.client.endpoint import find
from api.client.http import Client
from api.client.ports import find_operator
from api.client.progress import shown
from api.client.s3 import S3Client, call_iam, reason_of
from api.protocols.s3.protocol import xml
from cluster.errors import Refused


class Iam:
    """The IAM API of the cluster that `--dir` and `--endpoint` name, in the account of the key."""

    def __init__(self, directory: str | None, endpoint: str | None) -> None:
        access = find(directory, endpoint)
        self._folder = access.directory
        self._client = S3Client(access, service="iam")

    def __enter__(self) -> "Iam":
        self._client.__enter__()
        return self

    def __exit__(self, *error: Any) -> None:
        self._client.__exit__(*error)

    def call(self, action: str, **parameters: str) -> xml.Node:
        """The result of an action; an empty element if it has none."""
        try:
            return call_iam(self._client, action, **parameters).find(f"{action}Result") or xml.Node("")
        except Refused as error:
            raise Refused(error.code, reason_of(error), detail=error.detail) from error

    def listed(self, action: str, field: str, **parameters: str) -> Iterator[xml.Node]:
        """The members of the list `field`, from all pages."""
        while True:
            page = self.call(action, **parameters)
            yield from xml.required_child(page, field).all("member")
            if page.value("IsTruncated") != "true":
                return
            parameters["Marker"] = page.value("Marker") or ""

    def values(self, action: str, field: str, name: str, **parameters: str) -> list[str]:
        """The value `name` of each member of a list."""
        return [each.value(name) or "" for each in self.listed(action, field, **parameters)]

    def admit(self, user: str) -> None:
        """Make sure that a user is in this account, so that it can get policies and groups.

        With the root key on a host, a user with an account of its own is moved into the root key's account. Raises
        Refused (NoSuchEntity, NoSuchUser, InvalidArgument).
        """
        try:
            self.call("GetUser", UserName=user)
        except Refused as error:
            if error.code != "NoSuchEntity":
                raise
            if self._folder is None or self._client.access_key != find(str(self._folder), None).access_key:
                advice = "if it has an account of its own, run this command with the root key on a host of the cluster"
                raise Refused(error.code, f"this account has no user {user!r}; {advice}", detail=error.detail) from None
            with Client(find_operator(str(self._folder), None)) as operator:
                response = operator.send_json("PUT", f"/users/{quote(user, safe='')}", {"own_account": False})
                response.body()
                if warning := response.headers.get("x-warning"):
                    say(f"warning: {shown(warning)}")
