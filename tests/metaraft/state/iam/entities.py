"""An account with users, groups, roles and policies, for tests."""

from cluster.feature_level import LEVEL
from metaraft.check.iam import find_iam_errors
from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.iam.commands import AddAccessKey, AddUser, CreateGroup, CreatePolicy, CreateRole, CreateUser
from metaraft.protocol.iam.model import AccessKey, Entity, EntityKind, Group, ManagedPolicy, Role, User
from tests.metaraft.metadata import Metadata

ACCOUNT = "id-ann"


def entity(kind: EntityKind, name: str, account: str = ACCOUNT) -> Entity:
    """An entity of the account."""
    return Entity(kind, account, name)


def done(metadata: Metadata, *commands: Command) -> None:
    """Apply commands that must succeed, and leave rows that match each other."""
    for command in commands:
        result = metadata.do(command)
        assert isinstance(result, Done), (command, result)
    assert list(find_iam_errors(metadata.rows)) == []


def policy(name: str, document: str = "", account: str = ACCOUNT) -> CreatePolicy:
    """The command that creates a managed policy, whose document is its name by default."""
    return CreatePolicy(ManagedPolicy(f"P-{account}-{name}", account, name), document or f"document of {name}")


def with_account(level: int = LEVEL) -> Metadata:
    """The account of ann with the IAM users ben and carl, the groups dev and ops, the role web and the policies read
    and write. Each user has a key, as AKann."""
    metadata = Metadata(level)
    done(metadata, AddUser(User("ann", ACCOUNT, "Ann", "ann@example.org"), AccessKey("AKann", "ann", b"sealed")))
    for name in ("ben", "carl"):
        done(metadata, CreateUser(User(name, f"U-{name}", "", "", account=ACCOUNT)))
        done(metadata, AddAccessKey(AccessKey(f"AK{name}", name, b"sealed"), account=ACCOUNT))
    done(metadata, *(CreateGroup(Group(f"G-{name}", ACCOUNT, name)) for name in ("dev", "ops")))
    done(metadata, CreateRole(Role("R-web", ACCOUNT, "web", "trust")), policy("read"), policy("write"))
    return metadata
