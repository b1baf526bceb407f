"""Three hosts that share keys and settings through one real member."""

import shutil
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace

import trio
from msgspec.structs import replace

from api.operator.status.host_sync import report_out_of_sync_hosts
from api.operator.status.report import SectionReport, StatusPollState
from api.steward.host_sync.follower import HostSync
from api.steward.host_sync.items import read_shared_item
from api.steward.host_sync.registration import read_sync_state
from api.steward.host_sync.sharing import own_decryption_key, share_items
from chunkd.server import ChunkServer
from cluster.config import FILE_NAME, ApiConfig, dump, load
from cluster.feature_level import LEVEL
from cluster.host_files import ROOT_KEY
from cluster.identity import (
    Credentials,
    load_identity,
    make_ca,
    make_cluster_key,
    make_node_certificate,
    read_credentials,
    write_credentials,
)
from cluster.ports import free_loopback_ports
from metaraft.protocol.client import MetaClient
from metaraft.protocol.commands.disks import RegisterDisk
from metaraft.protocol.model import Disk
from metaraft.server.member import Member
from metaraft.storage.member_folder import create_member_files
from tests.api.cli.status_facts import status_of
from tests.chunkd.daemon import make_config, node_store
from tests.chunkd.sparse_disk import SparseDisk

NODES = ("m1", "n1", "api-1", "api-2", "api-3")
SECRET = "a-new-secret-of-the-root-key"


class Host:
    def __init__(self, config, name):
        self.config, self.name, self.folder = config, name, config.path(".")
        self.me = load_identity(config, name)
        self.meta = MetaClient(config, self.me)

    async def follow(self, rounds=1):
        for _ in range(rounds):
            await HostSync(self.config, self.meta, self.me).sync_once()

    async def share(self, changes, known=None):
        return await share_items(self.config, self.meta, own_decryption_key(self.config), changes, known)

    async def replace_root_secret(self):
        write_credentials(self.folder / "credentials.json", Credentials("ROOT", SECRET))
        return await self.share({ROOT_KEY: read_shared_item(self.config, ROOT_KEY)})

    @property
    def secret(self):
        return read_credentials(self.folder / "credentials.json").secret_key

    async def notes(self):
        report = SectionReport(
            "host_sync", SimpleNamespace(config=self.config, facts=status_of([], []), memory=StatusPollState()), {}
        )
        report_out_of_sync_hosts(await read_sync_state(self.config, self.meta), NODES, report)
        return [finding.text for finding in report.findings]


@asynccontextmanager
async def three_hosts(root, *, has_disk=True):
    """As a cluster that was set up by hand: all have the same file, and only the first has the CA's key."""
    made, ports = make_config(root), free_loopback_ports(2)
    made = replace(
        made,
        founding_level=LEVEL,
        member=(replace(made.member[0], listen=f"tcp:127.0.0.1:{ports[0]}"),),
        chunkd=(replace(made.chunkd[0], listen=f"tcp:127.0.0.1:{ports[1]}"),),
        api=tuple(ApiConfig(name=name) for name in NODES[2:]),
        limits=replace(made.limits, map_bytes=1 << 26, free_bytes_min=0, free_percent_min=0),
        timings=replace(made.timings, connect_s=30.0, metadata_deadline_s=30.0, reconnect_s=0.1),
    )
    hosts, first = [], root / "api-1"
    make_ca(first / "tls", made.cluster_id)
    make_cluster_key(first / "cluster.key")
    for name, role in zip(NODES, ("metaraft", "chunkd", "api", "api", "api"), strict=True):
        make_node_certificate(first / "tls", name, role)
    for name in NODES[2:]:
        if (folder := root / name) != first:
            (folder / "tls").mkdir(parents=True)
            for file in ("tls/ca.pem", "cluster.key"):
                shutil.copy(first / file, folder / file)
            for file in (f"tls/{name}.pem", f"tls/{name}.key"):
                (first / file).rename(folder / file)
        write_credentials(folder / "credentials.json", Credentials("ROOT", "the-first-secret"))
        (folder / FILE_NAME).write_text(dump(made))
        hosts.append(Host(load(folder / FILE_NAME), name))
    config = hosts[0].config
    [member], [daemon] = config.member, config.chunkd
    create_member_files(config, member)
    with (
        node_store(config, daemon, SparseDisk()) as store,
        closing(Member(config, member, load_identity(config, member.name))) as served,
    ):
        async with trio.open_nursery() as nursery:
            await nursery.start(served.run)
            await nursery.start(ChunkServer(store, daemon, config, load_identity(config, daemon.name)).run)
            for host in hosts:
                await nursery.start(host.meta.run)
            disk = Disk(bytes.fromhex(daemon.disk_id), daemon.name, "zone", 100, "active")
            if has_disk:
                await hosts[0].meta.commit(
                    RegisterDisk(disk), deadline=trio.current_time() + config.timings.metadata_deadline_s
                )
            hosts[0].store, hosts[0].nursery = served.store, nursery
            yield hosts
            nursery.cancel_scope.cancel()


async def settle(*hosts):
    for _ in range(3):
        for host in hosts:
            await host.follow()
