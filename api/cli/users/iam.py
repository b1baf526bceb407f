"""A small IAM API client, for the commands that manage groups and named policies."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from api.cli.output import print_message
from api.client.endpoint import find_connection_settings
from api.client.ports import find_operator_port_settings
from api.client.progress import escape_for_terminal
from api.client.s3 import S3Client, call_iam, server_reason_of
from api.protocols.s3.protocol import xml
from cluster.errors import Refused
from trilith._client.http import HttpClient


class IamClient:
    """A client for the IAM API of the cluster that `--dir` and `--endpoint` select. It acts in the account of the
    caller's access key."""

    def __init__(self, directory: str | None, endpoint: str | None) -> None:
        access = find_connection_settings(directory, endpoint)
        self._folder = access.directory
        self._client = S3Client(access, service="iam")

    def __enter__(self) -> IamClient:
        self._client.__enter__()
        return self

    def __exit__(self, *error: Any) -> None:
        self._client.__exit__(*error)

    def call(self, action: str, **parameters: str) -> xml.Node:
        """Call an IAM action, and return its result element, or an empty element if the action has no result."""
        try:
            return call_iam(self._client, action, **parameters).find(f"{action}Result") or xml.Node("")
        except Refused as error:
            raise Refused(error.code, server_reason_of(error), detail=error.detail) from error

    def iter_result_items(self, action: str, field: str, **parameters: str) -> Iterator[xml.Node]:
        """Call a paginated IAM action, and yield the members of the list `field` from all pages."""
        while True:
            page = self.call(action, **parameters)
            yield from xml.required_child(page, field).all("member")
            if page.value("IsTruncated") != "true":
                return
            parameters["Marker"] = page.value("Marker") or ""

    def list_result_values(self, action: str, field: str, name: str, **parameters: str) -> list[str]:
        """Call a paginated IAM action, and return the child `name` of each member of the list `field`."""
        return [each.value(name) or "" for each in self.iter_result_items(action, field, **parameters)]

    def ensure_user_in_account(self, user: str) -> None:
        """Make sure that a user is in the caller's account, so that policies and groups can be assigned to the user.

        With the root key on a host, a user who has a separate account is moved into root's account. Raises Refused if
        the user cannot be found (NoSuchEntity, NoSuchUser) or cannot be moved (InvalidArgument).
        """
        try:
            self.call("GetUser", UserName=user)
        except Refused as error:
            if error.code != "NoSuchEntity":
                raise
            if (
                self._folder is None
                or self._client.access_key != find_connection_settings(str(self._folder), None).access_key
            ):
                advice = (
                    "if the user has a separate account, run this command with the root key on a host of the cluster"
                )
                raise Refused(error.code, f"this account has no user {user!r}; {advice}", detail=error.detail) from None
            with HttpClient(find_operator_port_settings(str(self._folder), None)) as operator:
                response = operator.send_json("PUT", f"/users/{quote(user, safe='')}", {"own_account": False})
                response.body()
                if warning := response.headers.get("x-warning"):
                    print_message(f"warning: {escape_for_terminal(warning)}")
