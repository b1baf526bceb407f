"""`trilith openapi`: the OpenAPI document of the REST API or the operator API, as the cluster serves it."""

import click
import msgspec

from api.cli.options import NamedCluster, dir_option, takes_cluster


@click.command()
@click.argument("api", type=click.Choice(["rest", "operator"]))
@dir_option("a local cluster")
@click.option("--endpoint", help="URL of that API's port; keys from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY.")
@takes_cluster
def openapi(api: str, cluster: NamedCluster) -> None:
    """Print the OpenAPI document of an API.

    Tools generate clients from it. It comes from the running cluster, so it describes that version.

    \b
    trilith openapi rest > rest.json
    trilith openapi operator > operator.json
    """
    with cluster.client() if api == "rest" else cluster.operator() as client:
        if api == "rest":
            client.learn_server()  # an earlier release takes a signed request for this path for a request of S3
        click.echo(msgspec.json.format(b"".join(client.call("GET", "/openapi.json").pieces())))
