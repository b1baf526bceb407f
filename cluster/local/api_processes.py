"""The number of API processes that a host runs, and their names."""

from collections.abc import Iterator
from contextlib import suppress
from copy import replace
from itertools import count, islice

from cluster import machine
from cluster.config import Config, role_of
from cluster.errors import Refused, TrilithError
from cluster.identity import any_node_uses_tcp, make_node_certificate
from cluster.limits import GIB
from cluster.local.hosts import is_reachable_by_other_hosts, local_nodes_only
from cluster.local.sections import Document, edit_config

DEFAULT_APIS_MAX = 16

MEMORY_PER_API = 2 * GIB
"""The machine memory required for each API process by default.

A busy process uses up to a quarter of this. The rest is for the other processes and for the page cache.
"""

AUTOMATIC_FILE = "apis.automatic"
"""The file next to the logs that records the number of API processes if that number was chosen automatically.

This is a file and not a configuration key, because earlier releases would refuse an unknown key.
"""


def default_api_process_count() -> int:
    """Return the default number of API processes: one for every two cores, as far as the memory allows.

    An API process uses at most one core, and the other processes together need the same amount again.
    """
    return max(1, min(DEFAULT_APIS_MAX, int(machine.available_cores() / 2), machine.memory_bytes() // MEMORY_PER_API))


def record_automatic_api_count(config: Config, number: int | None) -> None:
    """Record that this host's `number` of API processes was chosen automatically. None marks the number as fixed."""
    file = config.display_path(config.run) / AUTOMATIC_FILE
    # Ignore a failed write: without the file, the number of API processes is just not adjusted later.
    with suppress(OSError):
        if number is None:
            file.unlink()
        else:
            file.parent.mkdir(mode=0o700, exist_ok=True)
            file.write_text(f"{number}\n")


def adjust_api_process_count(config: Config, given: int | None, *, follows_load: bool = False) -> Config:
    """Adjust the number of this host's API processes before a start, and return the configuration.

    Uses the `given` number, or else the default for the current machine. A number that was given earlier is kept, and
    so are edited sections. With `follows_load`, a single-host cluster defaults to 1, because it starts extra processes
    on demand. See `set_api_process_count` for errors.
    """
    if given is not None:
        config = set_api_process_count(config, given)
        record_automatic_api_count(config, None)
        return config
    # Keep the number of API processes if it is fixed, or if the files are not writable.
    with suppress(OSError, ValueError, TrilithError):
        recorded = int((config.display_path(config.run) / AUTOMATIC_FILE).read_text())
        wanted = 1 if follows_load and not is_reachable_by_other_hosts(config) else default_api_process_count()
        own = local_nodes_only(config).api if recorded != wanted else ()
        if len(own) == recorded and len({replace(api, name="") for api in own}) == 1:
            config = set_api_process_count(config, wanted)
            record_automatic_api_count(config, wanted)
    return config


def additional_api_names(first: str) -> Iterator[str]:
    """Yield names for a host's additional API processes. They derive from `first`, so they are unique to that host."""
    return (f"{first}-{number}" for number in count(2))


def set_api_process_count(config: Config, wanted: int) -> Config:
    """Add or remove `[[api]]` sections until this host has `wanted` API processes. The host must be stopped.

    The host's first process registers the new keys. Raises Refused with ShapeFixed if there is no section to copy,
    NoAuthority if the host cannot issue certificates, or BadConfig if the result is invalid.
    """
    own = local_nodes_only(config).api
    if wanted == len(own):
        return config
    if not own:
        raise Refused(
            "ShapeFixed", "this host has no [[api]] section for --apis to copy; add one to cluster.toml first"
        )
    taken, surplus = {node.name for node in config.nodes}, {api.name for api in own[wanted:]}
    added = [
        *islice((name for name in additional_api_names(own[0].name) if name not in taken), max(0, wanted - len(own)))
    ]
    for name in added if any_node_uses_tcp(config) else ():
        make_node_certificate(config.path(config.identity.tls), name, role_of(own[0]))

    def change(document: Document) -> None:
        kept = {section["name"]: section for section in document["api"] if section["name"] not in surplus}
        document["api"] = [*kept.values(), *(kept[own[0].name] | {"name": name} for name in added)]

    return edit_config(config.base, change)
