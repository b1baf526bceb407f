"""Suggests the commands that a user may have meant by an unknown word after `trilith`."""

from difflib import get_close_matches

import click

from api.cli.commands import LISTED_COMMANDS
from api.cli.grammar import CommandGroup

_WORDS_BY_COMMANDS = {
    "--help": "help",
    "--version": "version",
    "up": "start run",
    "down": "stop shutdown",
    "process restart, down, up": "restart reboot reload",
    "status": "health doctor diagnose ping ready cluster stats",
    "status, stat, bucket show": "info show describe",
    "status, du": "df usage size space capacity",
    "status, user, settings": "admin",
    "ls": "list dir",
    "ls -r": "tree",
    "stat": "head",
    "put": "upload store pipe",
    "get": "download fetch",
    "cp": "copy",
    "mv": "move rename",
    "rm, bucket remove, user remove": "delete remove del erase",
    "bucket remove": "rmdir remove-bucket delete-bucket",
    "bucket add": "mkdir make-bucket create-bucket",
    "bucket add, user add, disk add, host add": "create add new make",
    "bucket snapshot, backup": "snapshot",
    "notification": "notify",
    "replication": "replicate",
    "sync": "mirror rsync",
    "find": "search",
    "share": "presign link public anonymous",
    "cp --version-id, backup restore, thaw": "restore",
    "bucket restore, cp --version-id, backup get": "undo undelete rollback",
    "ls --versions, bucket set --versioning": "versions versioning",
    "bucket set --quota, user set --quota": "quota limit",
    "bucket set --encrypt, kms": "encrypt encryption",
    "bucket set --compress": "compress compression",
    "lifecycle": "ilm expire",
    "lock": "retention legalhold",
    "notification, watch": "event webhook",
    "class": "tier",
    "login": "alias configure signin",
    "profile remove": "logout",
    "key": "password passwd credentials secret",
    "user, group, policy": "iam acl permissions",
    "policy": "policies",
    "key rotate-root, kms rotate, cluster-key rotate": "rotate",
    "host, disk, process": "node nodes",
    "settings": "config configuration set",
    "certificate": "cert tls ssl https",
    "check --repair, recover": "repair heal fix",
    "check --read": "scrub",
    "check, backup verify": "verify fsck",
    "disk": "drive volume",
    "disk drain, disk set": "rebalance",
    "disk drain, host remove": "decommission",
    "standby": "failover",
    "edge": "cache",
    "import": "migrate",
    "trace": "top",
}
"""Maps comma-separated `trilith` commands to the words by which other tools know the same task."""

COMMANDS_BY_WORD = {
    word: commands.split(", ") for commands, words in _WORDS_BY_COMMANDS.items() for word in words.split()
}

_TYPO_SIMILARITY_MIN = 0.8
"""The similarity (`difflib`) from which a word counts as a typo. Click's 0.6 would suggest `report` for `repair`."""


def suggest_commands(word: str) -> list[str]:
    """Return the commands that the user may have meant, without importing any. The list may be empty."""
    known: dict[str, list[str]] = {}
    for name, entry in LISTED_COMMANDS.items():
        for verb in entry.list_commands(click.Context(entry)) if isinstance(entry, CommandGroup) else ():
            known.setdefault(verb, []).append(f"{name} {verb}")
    known |= COMMANDS_BY_WORD | {name: [name] for name in LISTED_COMMANDS}
    word = word.lower()
    if word in known:
        return known[word]
    similar = [name for name in LISTED_COMMANDS if sorted(name) == sorted(word)]  # swapped letters, as in `gte`
    similar = similar or get_close_matches(word, known, 1, _TYPO_SIMILARITY_MIN)
    similar = similar or [name for name in LISTED_COMMANDS if len(word) > 2 and name.startswith(word)]
    return [*dict.fromkeys(command for name in similar for command in known[name])]
