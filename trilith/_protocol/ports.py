"""Defines the discovery document that lists both ports of an API process, so that a client needs the URL of only one
port."""

from typing import Literal

import msgspec

PORTS_PATH = "/.well-known/trilith/ports.json"

type PortName = Literal["object", "operator"]


class PortsDocument(msgspec.Struct, frozen=True):
    """The port numbers of an API process. `serves` says which of the ports returned this document."""

    cluster_id: str
    serves: PortName
    numbers: dict[PortName, int]
