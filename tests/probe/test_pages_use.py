"""The commands of the pages in docs/use and docs/access, run as they are printed."""

import re
from pathlib import Path

import pytest
import trio

from chaos.harness.local_cluster import LocalCluster
from chaos.harness.webhook import Webhook
from tests.long_timeouts import init_cluster
from tests.probe.transcripts import ROOT, Terminal, addresses_of

pytestmark = pytest.mark.probe

PHOTOS = "echo cat > cat.jpg && trilith bucket add photos && trilith put cat.jpg photos"
WEBSITE = "mkdir public && touch public/index.html public/404.html"
PREPARATIONS = {
    "docs/use/clients.md": "mkdir site && echo hello > site/index.html && touch site/draft.tmp",
    "docs/use/events.md": PHOTOS,
    "docs/use/lifecycle.md": "trilith bucket add logs && echo started | trilith put - logs/app/1.log",
    "docs/use/snapshots.md": ":",
    "docs/use/transactions.md": ":",
    "docs/access/encryption.md": ":",
    "docs/access/security.md": ":",
    "docs/access/sharing.md": f"{PHOTOS} && trilith put cat.jpg photos/2026/ && {WEBSITE}",
    "docs/access/users.md": ":",
}
"""What each page assumes to exist."""


def follow(page: str, folder: Path, webhook_url: str) -> None:
    folder.mkdir()
    text = (ROOT / page).read_text("utf-8")
    for name, content in re.findall(r"`(\w+\.json)`(?:(?!```).)*```json\n(.*?)```", text, re.DOTALL):
        (folder / name).write_text(content)
    with LocalCluster(init_cluster(folder / "data")) as cluster:
        port = cluster.access().endpoint.rpartition(":")[2]
        replace = addresses_of(cluster) | {
            "https://example.com/hook": webhook_url,
            "localhost:9000": f"localhost:{port}",
        }
        with Terminal(folder, replace, env={"TRILITH_DIR": str(cluster.folder)}) as terminal:
            code, printed = terminal.run(PREPARATIONS[page])
            assert code == 0, printed
            terminal.follow(page)


@pytest.mark.parametrize("page", PREPARATIONS)
async def test_the_commands_print_what_the_page_shows(page: str, folder: Path) -> None:
    webhook = Webhook(lambda _: 200)
    async with trio.open_nursery() as nursery:
        await nursery.start(webhook.run)
        await trio.to_thread.run_sync(follow, page, folder, webhook.url)
        nursery.cancel_scope.cancel()
