"""`trilith import`: the group of `s3`, `iam` and `minio`."""

import click

from api.cli.grammar import Verbs
from api.cli.importing.iam_command import iam
from api.cli.importing.minio_command import minio
from api.cli.importing.s3_command import s3


@click.group("import", cls=Verbs, commands=[s3, iam, minio])
def main() -> None:
    """Copy buckets and users of another S3 store into this cluster."""
