"""One S3 operation: a row of the table in `api.protocols.s3.protocol.operations`."""

from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Literal

type Target = Literal["service", "bucket", "object"]
type Support = Literal["full", "none configured", "not implemented"]


@dataclass(frozen=True, slots=True)
class Operation:
    """How a request for an operation looks, and how far the operation is supported.

    A request must have the parameters in `query`, the headers in `headers`, and parameters with the values in `values`
    (`list-type=2`). `parameters` are the optional query parameters. `understood` are the headers that the operation
    acts on besides EVERY_REQUEST, those of `headers` included; a final `*` matches any suffix. `errors` are the codes
    that S3 documents for it. `none` is the response to a GET of a configuration that is not supported yet: one of
    `errors`, or the root of an empty document.
    """

    name: str
    method: str
    target: Target
    query: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()
    values: tuple[tuple[str, str], ...] = ()
    parameters: tuple[str, ...] = ()
    understood: tuple[str, ...] = ()
    errors: tuple[str, ...] = ()
    support: Support = "full"
    none: str = ""

    @property
    def weight(self) -> int:
        """Number of things that a request must have: the operation with the highest weight is chosen."""
        return len(self.query) + len(self.headers) + len(self.values)

    def acts_on(self, header: str) -> bool:
        """Whether `understood` covers a header (by its lower-case name)."""
        return self.word_for(header) is not None

    def word_for(self, header: str) -> str | None:
        """The entry of `understood` that covers a header, None if there is none."""
        return next((word for word in self.understood if fnmatchcase(header, word)), None)
