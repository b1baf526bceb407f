"""The list of hosts of `trilith autojoin`, what these hosts say about themselves, and which of them creates a cluster.

Rules:
* A host that is not part of a cluster is a newcomer, and says so at the invitation port. A host of a cluster opens that
  port only to invite newcomers.
* A silent host may have a cluster. A cluster is created only if all hosts have said that they are empty, and list the
  same hosts.
* All hosts choose the same founder from these answers, also if their lists differ in order.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import trio

from api.host.joining.exchange import InvitationServer, connected, make_context
from api.host.joining.protocol import GetNewcomer, Newcomer, Request, Response, Token
from api.host.joining.shared_secret import read_secret, shared_token
from cluster.errors import TrilithError
from cluster.local.listed_hosts import read_hosts

RETRY_S = 2.0
"""Pause between two surveys of the other hosts."""

RETRY_S_MAX = 30.0
"""Longest pause after a failure."""


@dataclass(frozen=True)
class Answers:
    """What the other hosts have said. `silent` has the reason for each host that has said nothing."""

    newcomers: dict[str, Newcomer] = field(default_factory=dict)
    inviting: list[str] = field(default_factory=list)
    silent: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Peers:
    """The value of `--hosts`, this host's name in it, and the secret. Files are read at each use, so they may change.
    All methods raise Refused (BadHosts, BadSecret)."""

    hosts: str
    own: str
    secret_file: Path

    def names(self) -> list[str]:
        return read_hosts(self.hosts)

    def token(self, name: str) -> Token:
        """The token for the invitation port of a host."""
        return shared_token(read_secret(self.secret_file), name)[0]

    async def survey(self) -> Answers:
        """Send `GetNewcomer` to all other hosts at once."""
        answers, tokens = Answers(), [self.token(name) for name in self.names() if name != self.own]
        async with trio.open_nursery() as nursery:
            for token in tokens:
                nursery.start_soon(_ask, token, answers)
        return answers

    async def serve(self, respond: Callable[[Request], Awaitable[Response]], complete: trio.Event) -> None:
        """Serve this host's invitation port until `complete`. Raises OSError, Refused (TooManyAttempts)."""
        token, certificate, key = shared_token(read_secret(self.secret_file), self.own)
        await InvitationServer(token, make_context(certificate, key), respond).listen(complete)


def why_not_founder(own: Newcomer, others: Mapping[str, Newcomer], silent: Mapping[str, str]) -> str | None:
    """What this host waits for, or None if it is to create the cluster. Pure."""
    everyone = {**others, own.name: own}
    if unknown := [f"{name} ({silent.get(name, 'no response')})" for name in own.hosts if name not in everyone]:
        return (
            f"waiting for {', '.join(unknown)}. A new cluster needs all hosts. An existing cluster lets this host "
            "join, or the logs of its hosts say why not"
        )
    if used := sorted(name for name, one in everyone.items() if not one.is_empty):
        return f"waiting for the cluster that has data on {', '.join(used)}; if it is lost, run `trilith recover` there"
    if differing := sorted(name for name, one in everyone.items() if {*one.hosts} != everyone.keys()):
        return f"waiting until all hosts list the same hosts; the list differs on {', '.join(differing)}"
    founder = min(one.hosts[0] for one in everyone.values())
    return None if founder == own.name else f"all hosts are empty; waiting until {founder} has created the cluster"


async def _ask(token: Token, answers: Answers) -> None:
    try:
        async with connected(token) as connection:
            found = await connection.request(GetNewcomer())
    except TrilithError as error:
        if error.code == "BadRequest":  # the invitation of a release that does not know this request
            answers.inviting.append(token.host)
        else:
            answers.silent[token.host] = "it has another secret" if error.code == "OtherInvitation" else "no response"
        return
    if not isinstance(found, Newcomer):
        answers.inviting.append(token.host)
    elif found.name == token.host:
        answers.newcomers[token.host] = found
    else:  # the name service has an old address
        answers.silent[token.host] = f"its name leads to {found.name}"
