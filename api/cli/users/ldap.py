"""`trilith ldap`: tries the settings of the LDAP directory."""

from collections.abc import Iterable

import click

from api.access.external import stand_in_name
from api.cli.grammar import Verbs
from api.cli.options import TEXT, config_of, dir_option
from api.cli.output import say
from api.cli.users.iam import Iam
from api.client.progress import shown
from api.iam.ldap.directory import Directory, Person
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.outside_proxy import set_proxy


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
    set_proxy(config.outbound)
    if name is None:
        for url in config.ldap.urls:
            Directory(config).check(url)
            click.echo(f"{url} works")
        return
    if (person := Directory(config).find(name)) is None:
        raise Refused("NoSuchUser", f"ldap.user_filter finds no user {name!r} below ldap.user_bases")
    _show("user", [person.dn])
    _show("group", person.groups)
    _show("policy", person.policies)
    try:
        attached = _policies_of_stand_ins(person, directory)
    except TrilithError as error:
        say(f"only the policies in ldap.policies are known, because the cluster gave no others: {error.message}")
        attached = set()
    _show("policy", sorted(attached.difference(person.policies)))
    if not person.policies and not attached:
        raise Refused("AccessDenied", "this user cannot sign in, because no policy was found for these DNs")


def _show(label: str, values: Iterable[str]) -> None:
    for value in values:
        click.echo(f"{label:8}{shown(value)}")


def _policies_of_stand_ins(person: Person, directory: str | None) -> set[str]:
    found = set[str]()
    with Iam(directory, None) as iam:
        groups = {*map(stand_in_name, person.groups)}.intersection(iam.values("ListGroups", "Groups", "GroupName"))
        for kind, name in (("User", stand_in_name(person.dn)), *(("Group", one) for one in groups)):
            which = {f"{kind}Name": name}
            with suppress_refused("NoSuchEntity"):
                found.update(iam.values(f"ListAttached{kind}Policies", "AttachedPolicies", "PolicyName", **which))
                found.update(one.text for one in iam.listed(f"List{kind}Policies", "PolicyNames", **which))
    return found
