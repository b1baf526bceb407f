"""The document in which each port of an API process names the other one, so that a client needs only one URL."""

from typing import Literal

import msgspec

PORTS_PATH = "/.well-known/trilith/ports.json"

type PortName = Literal["object", "operator"]


class PortsDocument(msgspec.Struct, frozen=True):
    """The port that `serves` this response, and the numbers at which the process listens."""

    cluster_id: str
    serves: PortName
    numbers: dict[PortName, int]
