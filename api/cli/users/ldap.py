"""`trilith ldap`: tries the settings of the LDAP directory."""

import click

from api.cli.grammar import Verbs
from api.cli.options import TEXT, config_of, dir_option
from api.client.progress import shown
from api.iam.ldap.directory import Directory
from cluster.errors import Refused


@click.group(cls=Verbs)
def ldap() -> None:
    """Try the LDAP directory by which users sign in."""


@ldap.command("test")
@click.argument("name", type=TEXT, required=False)
@dir_option()
def try_directory(name: str | None, directory: str | None) -> None:
    """Try each server from this host, or show the groups and policies of the user NAME."""
    config = config_of(directory)
    if not config.ldap.urls:
        raise Refused("BadConfig", "ldap.urls is not set; `trilith settings set --file FILE` sets the section [ldap]")
    if name is None:
        for url in config.ldap.urls:
            Directory(config).check(url)
            click.echo(f"{url} works")
        return
    if (person := Directory(config).find(name)) is None:
        raise Refused("NoSuchUser", f"ldap.user_filter finds no user {name!r} below ldap.user_bases")
    for label, values in (("user", [person.dn]), ("group", person.groups), ("policy", person.policies)):
        for value in values:
            click.echo(f"{label:8}{shown(value)}")
    if not person.policies:
        raise Refused("AccessDenied", "this user cannot sign in, because ldap.policies has none of these DNs")
