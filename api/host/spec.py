"""Defines `HostSpec`, the folders and options with which a host starts.

`trilith up`, `trilith server` and `trilith autojoin` each build one.
"""

import json
import sys
from pathlib import Path
from typing import Literal, Self

import msgspec

from cluster.local.api_processes import default_api_process_count
from cluster.local.create import ClusterOptions
from cluster.local.public import PublicAccess
from cluster.ports import require_reachable_name

APPLY_VARIABLE = "TRILITH_APPLY"
"""The environment variable that specifies the `apply_file` if the command line does not."""


class HostSpec(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The folders and options with which a host starts.

    For an option that is None, an existing host keeps its stored value, and a new host gets the default. In the layout
    `up`, the host has one folder, and `cluster.toml` says where its disks are. In the layout `server`, each of the
    folders is a disk, and has a copy of the configuration and the keys.
    """

    folders: tuple[Path, ...]
    layout: Literal["up", "server"] = "up"

    # Unlike the options above, the options below may differ at each start of the host.
    listen: str | None = None
    port: int | None = None
    admin_listen: str | None = None
    admin_port: int | None = None
    insecure_listen: bool = False
    apis: int | None = None
    chunkds: int | None = None
    member_dir: tuple[str, ...] = ()
    apply_file: str | None = None

    # These values are used to create a new cluster. A later start only compares them with the existing cluster.
    members: int | None = None
    copies: int | None = None
    transport: Literal["unix", "tcp"] | None = None
    address: str | None = None
    disks: tuple[str, ...] = ()
    public: PublicAccess | None = None
    root_key_file: Path | None = None

    @property
    def folder(self) -> Path:
        """The first folder, in which a new cluster is created."""
        return self.folders[0]

    @property
    def is_server(self) -> bool:
        return self.layout == "server"

    def shape(self) -> ClusterOptions:
        """Return the processes and addresses of a new cluster, without its root key. For a server,
        `api.host.first_start.options_for_plan` then sets the members.

        Raises Refused (BadAddress) if other hosts could not reach `address`.
        """
        if self.address is not None:
            require_reachable_name(self.address)
        disks = self.disks
        if len(self.folders) > 1:
            disks = tuple(str(folder / f"chunk-{number}") for number, folder in enumerate(self.folders, 1))
        return ClusterOptions(
            members=self.members or ClusterOptions.members,
            chunkds=len(disks) or self.chunkds or (1 if self.address or self.is_server else ClusterOptions.chunkds),
            apis=self.apis or (1 if self.is_server else default_api_process_count()),
            copies=self.copies,
            transport="tcp" if self.address else self.transport or ClusterOptions.transport,
            listen=self.listen or ClusterOptions.listen,
            port=ClusterOptions.port if self.port is None else self.port,
            admin_listen=self.admin_listen or ClusterOptions.admin_listen,
            admin_port=ClusterOptions.admin_port if self.admin_port is None else self.admin_port,
            insecure_listen=self.insecure_listen,
            address=self.address or "",
            disks=disks,
            member_dir=self.member_dir,
            public=self.public,
            is_server=self.is_server,
        )

    def command(self) -> list[str]:
        """Return the command line that runs this host in a new process (`api.host.__main__`)."""
        values = msgspec.to_builtins(self, enc_hook=str)  # msgspec's JSON encoder rejects paths that are not UTF-8
        return [sys.executable, "-P", "-m", "api.host", json.dumps(values)]

    @classmethod
    def decode(cls, text: str) -> Self:
        """Decode a spec from the JSON that `command` passes as its last argument."""
        return msgspec.convert(json.loads(text), cls, dec_hook=lambda _kind, path: Path(path))
