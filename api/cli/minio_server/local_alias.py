"""The hidden command from which the script `cluster/image/mc` gets the alias `local` of MinIO's client."""

import os

import click

from api.cli.options import load_cluster_config
from api.cli.output import print_json
from api.migration.minio.server.settings import root_key_from_environment
from api.operator.minio.config.variables import MinioVariables
from cluster.errors import TrilithError
from cluster.identity import Credentials, read_credentials


@click.command()
def mc_alias() -> None:
    """Print the alias for this container's server with its root key, in the format of `mc alias import`."""
    key = _find_root_key()
    keys = {"accessKey": key.access_key, "secretKey": key.secret_key}
    print_json({"url": "http://localhost:9000", **keys, "api": "s3v4", "path": "auto"})


def _find_root_key() -> Credentials:
    """Return the stored root key, which is newer than the variables after a rotation. If the server's folder is not
    known or not readable, return the key of the variables."""
    try:
        config = load_cluster_config(None)
        return read_credentials(config.path(config.identity.credentials))
    except TrilithError, OSError:
        if key := root_key_from_environment(MinioVariables(os.environ)):
            return key
        raise
