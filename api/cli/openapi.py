"""`trilith openapi`: prints the OpenAPI document of the REST API or the operator API, as the cluster serves it."""

import click
import msgspec

from api.cli.options import SelectedCluster, dir_option, pass_selected_cluster


@click.command()
@click.argument("api", type=click.Choice(["rest", "operator"]))
@dir_option("a local cluster")
@click.option(
    "--endpoint", help="URL of that API's port. Credentials are read from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY."
)
@pass_selected_cluster
def openapi(api: str, cluster: SelectedCluster) -> None:
    """Print the OpenAPI document of an API.

    You can generate clients from the document. It comes from the running cluster, so it describes the version that the
    cluster runs.

    \b
    trilith openapi rest > rest.json
    trilith openapi operator > operator.json
    """
    with cluster.client() if api == "rest" else cluster.operator() as client:
        click.echo(msgspec.json.format(b"".join(client.call("GET", "/openapi.json").iter_pieces())))
