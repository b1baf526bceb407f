"""Clusters in this process, with the commands `trilith apply` and `trilith export`."""

from contextlib import asynccontextmanager

from tests.api.cli.served import NO_KEYS, Trilith
from tests.api.served_cluster import served
from tests.api.whole_cluster import ACCESS, SECRET, running_cluster


class Site:
    def __init__(self, cluster, endpoint, folder):
        self.cluster, self.endpoint, self.file = cluster, endpoint, folder / "site.toml"
        self.trilith = Trilith(NO_KEYS | {"AWS_ACCESS_KEY_ID": ACCESS, "AWS_SECRET_ACCESS_KEY": SECRET})

    async def apply(self, text, *options, code=0, **variables):
        self.file.write_text(text)
        return await self.trilith(
            "apply", str(self.file), *options, "--endpoint", self.endpoint, code=code, **variables
        )

    async def export(self):
        return (await self.trilith("export", "--endpoint", self.endpoint)).stdout


@asynccontextmanager
async def running_site(folder, **options):
    async with running_cluster(**options) as cluster, served(cluster, operator=True) as access:
        yield Site(cluster, access.endpoint, folder)
