"""`trilith certificate`: shows and replaces the TLS certificate that all hosts serve to clients."""

from pathlib import Path

import click
import msgspec
from cryptography import x509

from api.cli.grammar import CommandGroup
from api.cli.options import dir_option, json_option, load_cluster_config
from api.cli.output import print_json, print_message
from api.host.first_start import client_connection_instructions, https_settings, is_private_server, plain_http_warning
from api.host.restarts import RestartWaiter
from api.host.sharing import ChangePublisher
from api.steward.host_sync.items import CERTIFICATE_USE, SETTING_PREFIX, read_shared_item
from cluster.config import Config
from cluster.errors import Refused
from cluster.host_files import CERTIFICATE
from cluster.local import public
from cluster.local.hosts import local_nodes_only, own_host_address
from cluster.local.sudo import readable_input_path

_EXISTING_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


@click.group(cls=CommandGroup)
def certificate() -> None:
    """Show and replace the certificate that clients see, on all hosts."""


@certificate.command("list")
@dir_option("the cluster")
@json_option
def list_certificate(directory: str | None, as_json: bool) -> None:
    """Show the names, the issuer and the expiry of this host's certificate."""
    _print_certificate(load_cluster_config(directory), as_json=as_json)


@certificate.command("set")
@click.argument("chain", metavar="CERTIFICATE", type=_EXISTING_FILE)
@click.argument("key", type=_EXISTING_FILE)
@dir_option("the cluster")
def set_certificate(chain: Path, key: Path, directory: str | None) -> None:
    """Install your own CERTIFICATE and its private KEY, both PEM files, on all hosts.

    New connections use the certificate immediately. If the cluster had no certificate, this opens the S3 port to other
    machines, unless the --address of `trilith server` keeps that port private. An [[api]] section that names its own
    certificate is switched to this one.
    """
    config = load_cluster_config(directory)
    sharing = ChangePublisher(config)
    public.install_certificate(_ensure_tls_folder(config), readable_input_path(chain), readable_input_path(key))
    _distribute_certificate(config, sharing)


@certificate.command()
@click.argument("names", metavar="[NAME]...", nargs=-1)
@click.option(
    "--new-ca",
    is_flag=True,
    help="Also replace the cluster's CA. Clients must then trust the new CA.",
)
@dir_option("the cluster")
def renew(names: tuple[str, ...], new_ca: bool, directory: str | None) -> None:
    """Issue a new certificate from the cluster's own CA, valid for the current names and for each additional NAME or
    address.

    The CA may certify only its first names with their subdomains, private addresses, the /24 or /64 networks of its
    first public addresses, and the domain of the host that created it. A host with another address can still join, but
    the certificate lacks that address. Use --new-ca then, and also to give up a certificate of your own, to replace a
    CA without such limits, and after you remove a host, because every host has the CA's key.

    After --new-ca, open connections keep working, so a client that lacks the new CA may fail only much later.

    A certificate is valid for at most 397 days. Each host renews it automatically, and pins stay valid.
    """
    config = load_cluster_config(directory)
    sharing, folder = ChangePublisher(config), _ensure_tls_folder(config)
    is_own = public.has_own_client_facing_ca(folder)
    if not is_own and _current_certificate_file(config) is not None and not (new_ca and names):
        message = "the certificate was issued by an external CA: use `trilith certificate set`, or --new-ca NAME"
        raise Refused("NoAuthority", message)
    if not names and not is_own:
        raise click.UsageError("give a NAME for the certificate, such as s3.example.com")
    if new_ca:
        public.replace_ca_and_certificate(
            folder, [*(public.certificate_names(folder) if is_own else ()), *names], [own_host_address(config)]
        )
    else:
        public.require_permitted_names(folder, names)
        public.add_certificate_names(folder, names, [own_host_address(config)])
        public.renew_certificate_dates(folder)
    _distribute_certificate(config, sharing)
    if new_ca:
        print_message("Clients that trust only the previous CA will fail at their next connection.")


def _ensure_tls_folder(config: Config) -> Path:
    folder = config.path(config.identity.tls)
    folder.mkdir(mode=0o700, exist_ok=True)
    return folder


def _current_certificate_file(config: Config) -> Path | None:
    files = [config.path(api.tls_cert) for api in local_nodes_only(config).api if api.tls_cert]
    files.append(config.path(config.identity.tls) / public.CERTIFICATE)
    return next((file for file in files if file.exists()), None)


def _distribute_certificate(config: Config, sharing: ChangePublisher) -> None:
    restarts = RestartWaiter(config)
    sharing.publish({CERTIFICATE: read_shared_item(config, CERTIFICATE), CERTIFICATE_USE: b""})
    is_open = config.s3.public_listen or any(api.tls_cert or api.insecure_listen for api in config.api)
    if not is_open and is_private_server(config):
        print_message(
            "the server does not listen on all addresses, so its S3 port stays unchanged and does not use this "
            "certificate. `trilith settings set s3.public_listen=0.0.0.0` opens that port to other machines, with TLS"
        )
    elif not is_open:
        warning = plain_http_warning(config)
        values = https_settings(config, own_host_address(config))
        sharing.publish({SETTING_PREFIX + key: msgspec.json.encode(value) for key, value in values.items()})
        print_message(warning or "the S3 port opens to other machines, with TLS")
    _print_certificate(load_cluster_config(config.base))
    sharing.finish(restarts)


def _print_certificate(config: Config, *, as_json: bool = False) -> None:
    if (file := _current_certificate_file(config)) is None:
        print_message(
            "the cluster has no certificate for clients; `trilith certificate set` or `renew NAME` gives it one"
        )
        if as_json:
            print_json({"certificate": None})
        return
    try:
        found = x509.load_pem_x509_certificates(file.read_bytes())[0]
    except ValueError as error:
        raise Refused("BadKeys", f"{file} has no certificate: {error}") from error
    alternatives = [one.value for one in found.extensions if isinstance(one.value, x509.SubjectAlternativeName)]
    names, issuer = [str(name.value) for some in alternatives for name in some], found.issuer.rfc4514_string()
    is_own = public.has_own_client_facing_ca(file.parent)
    limits = public.names_permitted_by_ca(file.parent) if is_own else None
    if as_json:
        fields = {"names": names, "issuer": issuer, "expires": found.not_valid_after_utc}
        print_json({"certificate": fields | {"renews_itself": is_own, "limits": limits}})
        return
    click.echo(f"names    {', '.join(names)}")
    click.echo(f"issuer   {issuer}")
    if is_own:
        unlimited = "none; `trilith certificate renew --new-ca` restricts the CA to the cluster's names"
        click.echo(f"limits   {unlimited if limits is None else ', '.join([*limits, 'private addresses'])}")
    renewal = "; it is renewed automatically before then" if is_own else ""
    click.echo(f"expires  {found.not_valid_after_utc:%Y-%m-%d}{renewal}")
    if advice := client_connection_instructions(config, own_host_address(config)):
        print_message(advice)
