"""The response that all HTTP clients of the tests return, whatever the dialect and the transport."""

import re
from typing import Any, NamedTuple

import msgspec
from botocore.credentials import Credentials

from api.protocols.s3.protocol import xml


class HttpResponse(NamedTuple):
    """A response with its whole body. The names of the headers are in lower case."""

    status: int
    headers: dict[str, str]
    body: bytes

    def __repr__(self) -> str:
        return f"HttpResponse({self.status}, {self.headers}, {self.body[:1000]!r})"

    @property
    def json(self) -> Any:
        """The body as JSON."""
        return msgspec.json.decode(self.body)

    @property
    def tree(self) -> xml.Node:
        """The body as XML, with any root element."""
        root = re.search(rb"<(\w+)", self.body)
        assert root, self
        return xml.parse(self.body, root[1].decode())

    @property
    def code(self) -> str:
        """The error code of S3, IAM or STS, or '' for a success. A response to HEAD has it in a header."""
        if self.status < 400:
            return ""
        if not self.body:
            return self.headers["x-error-code"]
        tree = self.tree
        return (tree.find("Error") or tree).value("Code") or ""

    @property
    def signer(self) -> Credentials:
        """The credentials in a response of IAM or STS."""
        result = self.tree.children[0]
        found = result.find("AccessKey") or result.find("Credentials")
        assert found is not None, result
        return Credentials(*(found.value(name) for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")))

    def value(self, *path: str) -> str:
        """The text of an XML element, by the names that lead to it."""
        node = self.tree
        for name in path:
            found = node.find(name)
            assert found is not None, (name, node)
            node = found
        return node.text

    def texts(self, element: str, inner: str = "Key") -> list[str]:
        """The text of `inner` in each XML `element`."""
        return [node.value(inner) or "" for node in self.tree.all(element)]
