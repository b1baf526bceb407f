"""The address of an HTTP proxy."""

from typing import NamedTuple


class Proxy(NamedTuple):
    """An HTTP proxy, and the headers that authenticate to it."""

    host: str
    port: int
    headers: dict[str, str]

    @property
    def header_lines(self) -> str:
        """The proxy's authentication headers, formatted as HTTP header lines."""
        return "".join(f"{name}: {value}\r\n" for name, value in self.headers.items())
