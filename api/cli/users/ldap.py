"""`trilith ldap`: tests the settings for the LDAP directory."""

import click

from api.cli.grammar import CommandGroup
from api.cli.options import TEXT, dir_option, json_option, load_cluster_config
from api.cli.output import print_json, print_message
from api.cli.users.iam import IamClient
from api.client.progress import escape_for_terminal
from api.core.access.external import iam_name_for_external_identity
from api.protocols.iam.ldap.directory import Directory, DirectoryEntry
from cluster.errors import Refused, TrilithError, suppress_refused
from cluster.outside_proxy import apply_outbound_config


@click.group(cls=CommandGroup)
def ldap() -> None:
    """Test the LDAP directory that authenticates users."""


@ldap.command("test")
@click.argument("name", type=TEXT, required=False)
@dir_option()
@json_option
def try_directory(name: str | None, directory: str | None, as_json: bool) -> None:
    """Test each LDAP server from this host, or show the groups and policies of the user NAME."""
    config = load_cluster_config(directory)
    if not config.ldap.urls:
        raise Refused("BadConfig", "ldap.urls is not set; `trilith settings set --file FILE` sets the section [ldap]")
    apply_outbound_config(config.outbound)
    if name is None:
        for url in config.ldap.urls:
            Directory(config).check_bind_and_search(url)
            click.echo(f"{url} works", err=as_json)
        if as_json:
            print_json({"working": config.ldap.urls})
        return
    if (person := Directory(config).find(name)) is None:
        raise Refused("NoSuchUser", f"ldap.user_filter finds no user {name!r} below ldap.user_bases")
    try:
        attached = _policies_attached_in_iam(person, directory)
    except TrilithError as error:
        print_message(
            "showing only the policies in ldap.policies, because the attached policies could not be read from the "
            f"cluster: {error.message}"
        )
        attached = set()
    policies = [*person.policies, *sorted(attached.difference(person.policies))]
    for label, values in (("user", [person.dn]), ("group", person.groups), ("policy", policies)):
        for value in values:
            click.echo(f"{label:8}{escape_for_terminal(value)}", err=as_json)
    if not policies:
        raise Refused("AccessDenied", "this user cannot sign in, because no policy was found for these DNs")
    if as_json:
        print_json({"user": person.dn, "groups": person.groups, "policies": policies})


def _policies_attached_in_iam(person: DirectoryEntry, directory: str | None) -> set[str]:
    found = set[str]()
    with IamClient(directory, None) as iam:
        groups = {*map(iam_name_for_external_identity, person.groups)}.intersection(
            iam.list_result_values("ListGroups", "Groups", "GroupName")
        )
        for kind, name in (("User", iam_name_for_external_identity(person.dn)), *(("Group", one) for one in groups)):
            which = {f"{kind}Name": name}
            with suppress_refused("NoSuchEntity"):
                found.update(
                    iam.list_result_values(f"ListAttached{kind}Policies", "AttachedPolicies", "PolicyName", **which)
                )
                found.update(one.text for one in iam.iter_result_items(f"List{kind}Policies", "PolicyNames", **which))
    return found
