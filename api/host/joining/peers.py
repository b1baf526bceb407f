"""The host list of `trilith autojoin`: polls the listed hosts, and decides which of them creates the cluster.

Rules:
* A host that is not part of a cluster is a newcomer, and reports that at the invitation port. A host of a cluster opens
  that port only to invite newcomers.
* A host that does not respond may have a cluster. So a cluster is created only if all hosts have reported that they are
  empty, and all list the same hosts.
* From these responses, all hosts choose the same host to create the cluster, even if their lists differ in order.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

import trio

from api.host.joining.exchange import InvitationServer, connect_to_invitation, make_tls_context
from api.host.joining.protocol import GetNewcomer, JoinToken, Newcomer, Request, Response
from api.host.joining.shared_secret import derive_shared_token, read_secret
from cluster.errors import TrilithError
from cluster.local.listed_hosts import read_hosts

RETRY_S = 2.0
"""The pause between two polls of the other hosts."""

RETRY_S_MAX = 30.0
"""The maximum backoff after a failed attempt to join or to invite."""


@dataclass(frozen=True)
class PeerResponses:
    """The responses of the other hosts to one poll. `silent` has the reason for each host that gave no valid
    response."""

    newcomers: dict[str, Newcomer] = field(default_factory=dict)
    inviting: list[str] = field(default_factory=list)
    silent: dict[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Peers:
    """The hosts of `trilith autojoin`: the value of `--hosts`, this host's name in it, and the file with the shared
    secret.

    The files are read at each use, so they may change. All methods raise Refused (BadHosts, BadSecret) if a file is not
    valid.
    """

    hosts: str
    own: str
    secret_file: Path

    def names(self) -> list[str]:
        return read_hosts(self.hosts)

    def token(self, name: str) -> JoinToken:
        """Return the token for the invitation port of the host `name`, derived from the shared secret."""
        return derive_shared_token(read_secret(self.secret_file), name)[0]

    async def poll_hosts(self) -> PeerResponses:
        """Ask all other hosts concurrently whether they are part of a cluster (`GetNewcomer`), and return their
        responses."""
        answers, tokens = PeerResponses(), [self.token(name) for name in self.names() if name != self.own]
        async with trio.open_nursery() as nursery:
            for token in tokens:
                nursery.start_soon(_poll_host, token, answers)
        return answers

    async def serve(self, respond: Callable[[Request], Awaitable[Response]], complete: trio.Event) -> None:
        """Serve this host's invitation port until `complete` is set.

        Raises OSError if the port cannot be opened, and Refused (TooManyAttempts) after too many wrong secrets.
        """
        token, certificate, key = derive_shared_token(read_secret(self.secret_file), self.own)
        await InvitationServer(token, make_tls_context(certificate, key), respond).listen(complete)


def reason_to_delay_cluster_creation(
    own: Newcomer, others: Mapping[str, Newcomer], silent: Mapping[str, str]
) -> str | None:
    """Return the reason why this host must wait, or None if this host should create the cluster. Does no I/O."""
    everyone = {**others, own.name: own}
    if unknown := [f"{name} ({silent.get(name, 'no response')})" for name in own.hosts if name not in everyone]:
        return (
            f"waiting for {', '.join(unknown)}. A new cluster is created only when all hosts respond. "
            "If a cluster already exists, it invites this host, or the logs of its hosts say why not"
        )
    if used := sorted(name for name, one in everyone.items() if not one.is_empty):
        return f"waiting for the cluster that has data on {', '.join(used)}; if it is lost, run `trilith recover` there"
    if differing := sorted(name for name, one in everyone.items() if {*one.hosts} != everyone.keys()):
        return f"waiting until all hosts list the same hosts; the list differs on {', '.join(differing)}"
    founder = min(one.hosts[0] for one in everyone.values())
    return None if founder == own.name else f"all hosts are empty; waiting until {founder} has created the cluster"


async def _poll_host(token: JoinToken, answers: PeerResponses) -> None:
    try:
        async with connect_to_invitation(token) as connection:
            found = await connection.request(GetNewcomer())
    except TrilithError as error:
        answers.silent[token.host] = "it uses a different secret" if error.code == "OtherInvitation" else "no response"
        return
    if not isinstance(found, Newcomer):
        answers.inviting.append(token.host)
    elif found.name == token.host:
        answers.newcomers[token.host] = found
    else:  # DNS returned a stale address that now belongs to another host
        answers.silent[token.host] = f"its name resolves to the host {found.name}"
