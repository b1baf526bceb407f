"""How many API processes a host runs, and what they are called."""

from collections.abc import Iterator
from contextlib import suppress
from copy import replace
from itertools import count, islice

from cluster import machine
from cluster.config import Config, role_of
from cluster.errors import Refused, TrilithError
from cluster.identity import make_node_certificate, speaks_tcp
from cluster.limits import GIB
from cluster.local.hosts import is_open_to_hosts, local_nodes_only
from cluster.local.sections import Document, edit_config

DEFAULT_APIS_MAX = 16

MEMORY_PER_API = 2 * GIB
"""A busy process takes up to a quarter of this. The rest is for the other processes and for the page cache."""

AUTOMATIC_FILE = "apis.automatic"
"""A file beside the logs with the number of API processes, if nobody has chosen that number. It is no key of the
configuration, which earlier releases would refuse."""


def default_apis() -> int:
    """One API process for every two cores, as far as the memory allows.

    An API process uses at most one core, and the other processes together need as much again.
    """
    return max(1, min(DEFAULT_APIS_MAX, int(machine.cores() / 2), machine.memory_bytes() // MEMORY_PER_API))


def note_automatic(config: Config, number: int | None) -> None:
    """Record that this host's API processes follow its machine and are `number` now. None: they are fixed."""
    file = config.shown(config.run) / AUTOMATIC_FILE
    with suppress(OSError):  # the number then stays as it is
        if number is None:
            file.unlink()
        else:
            file.parent.mkdir(mode=0o700, exist_ok=True)
            file.write_text(f"{number}\n")


def fit_apis(config: Config, given: int | None, *, follows_load: bool = False) -> Config:
    """Give this host the API processes for a start: the `given` number, or the default for the present machine. A
    number that was given earlier stays, and so do edited sections. A single host that `follows_load` with extra
    processes has the default 1. Raises as `set_apis`."""
    if given is not None:
        config = set_apis(config, given)
        note_automatic(config, None)
        return config
    with suppress(OSError, ValueError, TrilithError):  # not automatic, or the host cannot change its files
        noted = int((config.shown(config.run) / AUTOMATIC_FILE).read_text())
        wanted = 1 if follows_load and not is_open_to_hosts(config) else default_apis()
        own = local_nodes_only(config).api if noted != wanted else ()
        if len(own) == noted and len({replace(api, name="") for api in own}) == 1:
            config = set_apis(config, wanted)
            note_automatic(config, wanted)
    return config


def further_names(first: str) -> Iterator[str]:
    """Names for the host whose first API process is called `first`. No other host can choose them."""
    return (f"{first}-{number}" for number in count(2))


def set_apis(config: Config, wanted: int) -> Config:
    """Add or remove sections until this host has that many API processes. It must not be running.

    The host's first process registers the new keys. Raises Refused (ShapeFixed, NoAuthority, BadConfig).
    """
    own = local_nodes_only(config).api
    if wanted == len(own):
        return config
    if not own:
        raise Refused("ShapeFixed", "this host has no section [[api]], which --apis could copy; add one first")
    taken, surplus = {node.name for node in config.nodes}, {api.name for api in own[wanted:]}
    added = [*islice((name for name in further_names(own[0].name) if name not in taken), max(0, wanted - len(own)))]
    for name in added if speaks_tcp(config) else ():
        make_node_certificate(config.path(config.identity.tls), name, role_of(own[0]))

    def change(document: Document) -> None:
        kept = {section["name"]: section for section in document["api"] if section["name"] not in surplus}
        document["api"] = [*kept.values(), *(kept[own[0].name] | {"name": name} for name in added)]

    return edit_config(config.base, change)
