"""`python -P -m api.cli.importing COMMAND`: `trilith import` runs it, with its arguments."""

import click

from api.cli.importing.iam_command import iam
from api.cli.importing.s3_command import s3


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
def main() -> None:
    """Copy buckets and users of another S3 store into this cluster."""


for _command in (s3, iam):
    main.add_command(_command)


if __name__ == "__main__":
    main(prog_name="trilith import")
