"""Each option in the help has one meaning, each preview has the same options, and each report takes --json.

The table has each option that several commands share, with its meaning and those commands. Before you enter another
command, check that the option means the same there; otherwise choose another name.
"""

import inspect
import re
from collections import defaultdict

import click

from api.cli.options import pass_selected_cluster
from tests.api.cli.listed import listed_commands, listed_options
from tests.stored import interface

MEANINGS = """
--access-key          | an access key of a user                         | key login policy user
--address             | where others reach this host                    | backup host init join recover server up
--admin-listen        | the address that the operator port binds        | autojoin backup edge init up
--admin-port          | the number of the operator port                 | backup edge init recover up
--all                 | all, not only the usual part                    | settings status target
--allow-public        | copy private objects into a public bucket       | backup import
--apis                | the number of API processes                     | backup init join server up
--apply               | a file of `trilith apply` for each start        | autojoin server up
--bandwidth           | the limit of bytes per second                   | standby target
--bucket              | the bucket that it is limited to                | group import key policy target trace user
--bypass              | override governance retention                   | bucket export lock rm
--ca                  | the CA certificates of a server                 | login notification target
--cancel              | end the work that the command has begun         | disk replication
--certificate         | the client certificate for a target             | notification target
--chunkds             | the number of disks in the cluster's folder     | backup init up
--class               | the storage class of new objects                | cp put
--cluster-key-file    | the cluster key of the old cluster              | backup recover
--coded               | erasure coding                                  | bucket class
--copies              | the number of replicas                          | bucket class init server up
--credentials-file    | the root key of the old cluster                 | backup recover
--customer-key        | the client's own key of an object               | backup cat cp get put stat
--days                | how long it lasts                               | lock thaw
--delete              | delete what the source lacks                    | export sync website
--description         | what a key is for                               | key user
--dir                 | the folder of the cluster on this host          | *
--discard-newer       | drop changes that the running cluster lacks     | disk join server
--disk                | the folder of a disk                            | autojoin backup init join recover up
--dry-run             | --plan                                          | *
--encrypt             | encrypt new objects                             | bucket cp put
--endpoint            | the URL to which the command sends requests     | *
--expires             | how long a key, link or token is valid          | host key share user
--follow              | go on with what is new                          | import logs
--force               | override a refusal | backup bucket disk host policy process recover resume standby sync target
--from                | where the data comes from                       | backup recover
--insecure-listen     | allow plain HTTP beyond loopback                | autojoin backup edge init up
--jobs                | the number of transfers at a time               | cp export get import put rm sync
--json                | print JSON                                      | *
--keep                | the number of saved states that stay            | backup bucket
--key                 | a key of `trilith kms`                          | bucket cp put
--limit-bytes         | most bytes a second                             | bucket user
--limit-requests      | most requests a second                          | bucket user
--login               | the name for signing in at a target             | notification target
--lose-chunks         | accept the loss of data                         | backup disk host
--lose-encrypted      | accept the loss of encrypted objects            | backup recover
--member-dir          | a folder for members                            | backup init recover up
--members             | the number of members                           | backup host init up
--name                | the name of what the command is about           | backup disk login policy
--no-encrypt          | ask for no encryption                           | bucket cp
--no-wait             | end without waiting                             | bucket kms mv settings watch
--operator-endpoint   | the URL of the operator port                    | import login
--overwrite           | replace objects at the destination              | backup mv replication
--origin              | where the other site reaches this cluster       | edge standby
--partial-name        | also keys that only begin with the name         | *
--password-file       | the password of a target or a backup            | backup notification recover target
--permissions         | what it may do in a --bucket                    | group key user
--plan                | print what would happen, and change nothing     | *
--port                | the number of the object port                   | backup edge init recover up
--prefix              | only the keys of this folder                    | bucket lifecycle notification replication
--public              | let everybody read the objects                  | share website
--public-url          | where clients reach the cluster                 | autojoin backup host init up
--quiet               | print only failures                             | cp get mv put rm sync
--quota               | the most bytes                                  | bucket user
--quota-objects       | the most objects                                | bucket user
--read                | verify the stored bytes                         | backup check replication
--recursive           | everything below                                | backup bucket cp get lock ls mv put rm thaw
--repair              | make missing replicas                           | backup check replication
--revoke              | make a secret or a link invalid immediately     | key share
--root-key-file       | the root key of a new cluster                   | autojoin init up
--s3-listen           | the address that the object port binds          | autojoin backup edge init up
--secret-file         | the secret by which hosts join                  | autojoin host
--secret-key-file     | the secret of an access key                     | key login user
--signing-secret-file | the secret that signs a webhook's requests      | notification target
--since               | begin at this time                              | logs target watch
--socket              | where one process listens                       | disk member
--tag                 | a tag that objects must have                    | find lifecycle
--tls-cert            | the certificate for clients                     | autojoin backup edge host init up
--tls-key             | the key of --tls-cert                           | autojoin backup edge host init up
--tls-name            | another name in the certificate for clients     | autojoin backup host init up
--to                  | the state that objects are brought to           | bucket lifecycle
--transport           | how the processes of a host talk                | backup init up
--user                | the user whose requests are meant               | policy trace
--version-id          | a version of an object                          | backup cat cp get lock rm share stat tag thaw
--versions            | also previous versions and delete markers       | backup inventory ls
--yes                 | do not ask for confirmation                     | *
--zone                | a failure zone                                  | disk join
-n                    | --plan                                          | *
-q                    | --quiet                                         | *
-r                    | --recursive                                     | *
"""

WITHOUT_JSON = {
    "runs a server, or talks with another host": "up, autojoin, edge run, join, host add, host replace",
    "prints a file in the format of another program": """service, completion, man, openapi, report, metrics alerts,
        metrics dashboard, metrics scrape-config""",
    "only acts, and its exit code is the result": """init, down, login, profile remove, profile use, key rotate-root,
        class add, class set, class remove, backup password, backup unschedule, settings set, settings remove,
        certificate set, certificate renew, alert test, cluster-key add, cluster-key remove, cluster-key unwrap,
        cluster-key rotate,
        process restart, process stop, process start, process cert, member add, member remove, member move-leader,
        member replace, member prepare""",
}


def test_each_command_takes_json_unless_it_reports_nothing() -> None:
    commands = {name: each for name, each in listed_commands().items() if not isinstance(each, click.Group)}
    lacking = {name: each for name, each in commands.items() if "--json" not in listed_options(each)}
    assert lacking.keys() == {name.strip() for names in WITHOUT_JSON.values() for name in names.split(",")}
    for name, command in lacking.items():
        assert not command.help.startswith(("List", "Show")), name
        assert "--plan" not in listed_options(command), name
    callbacks = {listed_options(each)["--json"].callback for name, each in commands.items() if name not in lacking}
    assert len(callbacks) == 1, "only `json_option` also prints errors as JSON"


def test_each_preview_has_all_spellings() -> None:
    preview = re.compile(r"--plan|dry.run|preview|simulat|what would|changes? nothing", re.I)
    for name, command in listed_commands().items():
        for flag, option in listed_options(command).items():
            if preview.search(f"{flag} {option.help}"):
                assert option.opts == ["--plan", "--dry-run", "-n"], f"{name} needs `plan_option`"


def test_an_option_that_commands_share_has_its_meaning_in_the_table() -> None:
    users = defaultdict(set)
    for name, command in listed_commands().items():
        for flag in listed_options(command):
            users[flag].add(name.split()[0])
    rows = [[cell.strip() for cell in line.split("|")] for line in MEANINGS.strip().splitlines()]
    table = {flag: users[flag] if commands == "*" else set(commands.split()) for flag, _, commands in rows}
    assert {flag: commands for flag, commands in users.items() if len(commands) > 1} == table
    assert "--listen" not in users


def test_an_option_takes_a_value_in_all_commands_or_in_none() -> None:
    kinds = defaultdict(set)
    for command in listed_commands().values():
        for flag, option in listed_options(command).items():
            kinds[flag].add(option.is_flag or option.flag_value == "")  # that value can be left out
    # `share --revoke ID` needs the id of a link, whereas `key rotate-root --revoke` can only mean the old root key.
    assert [flag for flag, found in kinds.items() if len(found) > 1] == ["--revoke"]


def test_a_command_that_takes_a_cluster_gets_it_from_its_options():
    bundling = pass_selected_cluster(print).__code__
    for name, command in interface.commands():
        layers = [command.callback or print]
        while hasattr(layers[-1], "__wrapped__"):
            layers.append(layers[-1].__wrapped__)
        is_bundled = any(getattr(one, "__code__", None) is bundling for one in layers)
        assert is_bundled == ("cluster" in inspect.signature(layers[-1]).parameters), name
        assert not is_bundled or {"directory", "endpoint"} <= {one.name for one in command.params}, name
