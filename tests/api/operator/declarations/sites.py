"""Clusters in this process, with the commands `trilith apply` and `trilith export`."""

from contextlib import asynccontextmanager

from tests.api.cli.served import as_root
from tests.api.served_cluster import served
from tests.api.whole_cluster import running_cluster


class DeclaredCluster:
    def __init__(self, cluster, endpoint, folder):
        self.cluster, self.file = cluster, folder / "site.toml"
        self.trilith = as_root("--endpoint", endpoint)

    async def apply(self, text, *options, code=0, **variables):
        self.file.write_text(text)
        return await self.trilith("apply", self.file, *options, code=code, **variables)

    async def export(self):
        return (await self.trilith("export")).stdout


@asynccontextmanager
async def running_site(folder, **options):
    async with running_cluster(**options) as cluster, served(cluster, operator=True) as access:
        yield DeclaredCluster(cluster, access.endpoint, folder)
