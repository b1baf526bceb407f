"""The description of one S3 operation, which is a row of the table in `api.protocols.s3.protocol.operations`."""

from dataclasses import dataclass
from functools import cache
from typing import Literal

type Target = Literal["service", "bucket", "object"]
type Support = Literal["full", "none configured", "not implemented"]


@dataclass(frozen=True, slots=True)
class Operation:
    """Describes how to recognize the requests of an S3 operation, and to what extent the operation is supported.

    A request must have the parameters in `query`, the headers in `headers`, and the parameter values in `values` (such
    as `list-type=2`). `parameters` are the optional query parameters. `understood` are the headers that the operation
    acts on besides those common to all requests, including `headers`; a final `*` matches any suffix. `errors` are the
    error codes that S3 documents for the operation. `none` is the response to a GET of an unsupported configuration:
    either one of `errors`, or the root element of a document whose only elements are the `defaults`.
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
    defaults: tuple[tuple[str, str], ...] = ()

    @property
    def specificity(self) -> int:
        """The number of parameters and headers that the operation requires. If several operations match a request, the
        highest number wins."""
        return len(self.query) + len(self.headers) + len(self.values)

    def uses_header(self, header: str) -> bool:
        """Return whether the operation acts on the header with this lower-case name."""
        return self.matching_header_pattern(header) is not None

    def matching_header_pattern(self, header: str) -> str | None:
        """Return the pattern in `understood` (the headers that the operation acts on) that matches a header name, or
        None."""
        if header in self.understood:
            return header
        return next((f"{prefix}*" for prefix in _wildcard_prefixes(self.understood) if header.startswith(prefix)), None)


@cache
def _wildcard_prefixes(patterns: tuple[str, ...]) -> list[str]:
    return [pattern[:-1] for pattern in patterns if pattern.endswith("*")]
