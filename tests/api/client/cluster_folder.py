"""The folder of a running cluster, as its clients see it."""

from pathlib import Path

from cluster.config import FILE_NAME, ApiConfig, Config, Identity, MemberConfig, dump
from cluster.identity import make_root_key_file
from cluster.local.endpoints import Endpoints, write_endpoints

MEMBER = MemberConfig(name="meta-1", slot=1, incarnation="00" * 16, listen="unix:run/m", directory="meta-1")


def make_folder(folder: Path, *, scheme: str = "http", credentials: str = "credentials.json", cert: str = "") -> Path:
    """Make a folder with the files that clients of a running cluster need."""
    folder.mkdir(parents=True)
    config = Config(
        format=1,
        cluster_id="c",
        member=(MEMBER,),
        api=(ApiConfig(name="api-1", tls_cert=cert),),
        identity=Identity(credentials=credentials),
    )
    (folder / FILE_NAME).write_text(dump(config))
    make_root_key_file(folder / credentials)
    write_endpoints(folder, Endpoints(object=f"{scheme}://127.0.0.1:9000", operator=f"{scheme}://127.0.0.1:9001"))
    return folder
