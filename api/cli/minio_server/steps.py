"""What `trilith server` creates as soon as its cluster takes writes (`api.cli.local.foreground.Step`)."""

from urllib.parse import quote

from api.client.endpoint import local
from api.client.http import Client
from api.minio_config.targets import Target
from cluster.config import Config
from cluster.errors import Refused, suppress_refused
from cluster.local.endpoints import Endpoints


def store_targets(targets: dict[str, Target], config: Config, endpoints: Endpoints) -> None:
    """Add the targets, or change them if they exist. Raises TrilithError."""
    with Client(local(config, endpoints.operator)) as client:
        for name, target in targets.items():
            try:
                with suppress_refused("NoSuchTarget"):
                    client.send_json("PUT", f"/targets/{quote(name, safe='')}", target).body()
                    continue
                client.send_json("POST", "/targets", target | {"name": name}).body()
            except Refused as error:
                raise Refused(error.code, f"the MINIO_NOTIFY_ variables of {name}: {error.message}") from error
