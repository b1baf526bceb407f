"""Builds the manual as a website: `build.py FOLDER`. A broken link or anchor fails the build.

MkDocs gets a copy of `docs` with the script that draws diagrams, which the theme would otherwise load from another
site.
"""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.clients.environments import environment, node_modules

ROOT = Path(__file__).parents[2]


def build(site):
    with tempfile.TemporaryDirectory() as folder:
        docs = shutil.copytree(ROOT / "docs", Path(folder, "docs"))
        add_assets(docs)
        shutil.copy(ROOT / "mkdocs.yml", folder)
        return subprocess.call([environment("site"), "-m", "mkdocs", "build", "--site-dir", site], cwd=folder)


def add_assets(docs):
    (assets := docs / "assets").mkdir()
    mermaid = node_modules("mermaid") / "node_modules/@mermaid-js/tiny"
    shutil.copy(mermaid / "dist/mermaid.tiny.js", assets / "mermaid.js")
    shutil.copy(mermaid / "LICENSE", assets / "mermaid-LICENSE.txt")
    for file in ("api/operator/console/static/icon.svg", ".ci/site/site.css", ".ci/site/copy.js"):
        shutil.copy(ROOT / file, assets)
    for page in docs.rglob("*.md"):
        if "```mermaid" in (text := page.read_text("utf-8")):
            up = "../" * (len(page.relative_to(docs).parts) - (page.name == "README.md"))
            page.write_text(f'{text}\n<script src="{up}assets/mermaid.js"></script>\n', "utf-8")


if __name__ == "__main__":
    sys.exit(build(Path(sys.argv[1]).absolute()))
