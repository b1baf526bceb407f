"""Determines the subjects (users, keys, buckets and so on) whose access rules a command changes. Does no I/O.

`metaraft.protocol.iam.changes` describes what each subject covers.

A command that links two entities also changes counts and lists of the second entity, such as the members of a group. No
authorization decision reads these, so they belong to no subject. A decision that looks up an access key also depends on
the key's user, so removing or renaming a user need not list the user's keys.
"""

from metaraft.protocol.command_and_query import Command
from metaraft.protocol.commands import named_keys
from metaraft.protocol.commands.buckets import CreateBucket, DeleteBucket, SetBucketSetting
from metaraft.protocol.commands.edges import RemoveEdge, SetCaching
from metaraft.protocol.commands.feeds import SetSubscriptions, SwitchFeed
from metaraft.protocol.commands.jobs import StartJob
from metaraft.protocol.commands.quotas import SetRateLimits
from metaraft.protocol.iam import commands as access
from metaraft.protocol.iam.changes import (
    Subjects,
    access_key_subject,
    bucket_subject,
    edge_subject,
    entity_subject,
    named_key_subject,
    user_subject,
)
from metaraft.protocol.iam.model import AccessKey, Entity
from metaraft.protocol.named_keys import NamedKey
from metaraft.rows.access import entity_reference


# `command` is not typed as the union of all command classes, because mypy takes seconds to narrow that union.
def subjects_with_changed_access(command: Command[object]) -> Subjects:
    """Return the subjects (users, keys, buckets and so on) whose access rules a command has changed.

    The command must have incremented the access revision. An empty result invalidates all cached authorization
    decisions.
    """
    match command:
        case CreateBucket(name=name) | DeleteBucket(name=name) | SetBucketSetting(bucket=name):
            return (bucket_subject(name),)
        case SwitchFeed(bucket=name) | SetSubscriptions(bucket=name) | SetCaching(bucket=name):
            return (bucket_subject(name),)
        case StartJob(new_bucket=CreateBucket(name=name)):
            return (bucket_subject(name),)
        case SetRateLimits(kind=kind, name=name):
            return (bucket_subject(name) if kind == "bucket" else user_subject(name),)
        case RemoveEdge(name=name):
            return (edge_subject(name),)
        case access.AddUser(user=user, key=key):
            return user_subject(user.name), access_key_subject(key.access_key)
        case access.RemoveUser(name=name) | access.JoinAccount(name=name) | access.SetMembership(user=name):
            return (user_subject(name),)
        case (
            access.AddAccessKey(key=AccessKey(access_key=name))
            | access.RemoveAccessKey(access_key=name)
            | access.ChangeAccessKey(access_key=name)
        ):
            return (access_key_subject(name),)
        case (
            named_keys.AddNamedKey(name=name)
            | named_keys.ChangeNamedKey(name=name)
            | named_keys.RotateNamedKey(name=name)
            | named_keys.ResealNamedKey(old=NamedKey(name=name))
            | named_keys.RemoveNamedKey(name=name)
        ):
            return (named_key_subject(name),)
        case _:
            return tuple(map(entity_subject, _changed_entities(command)))


def _changed_entities(command: Command[object]) -> tuple[Entity, ...]:
    match command:
        case (
            access.CreateUser(user=new)
            | access.CreateGroup(group=new)
            | access.CreateRole(role=new)
            | access.CreatePolicy(policy=new)
            | access.CreateProfile(profile=new)
        ):
            return (entity_reference(new),)
        case access.RenameEntity(entity=entity, name=str(name)):
            return entity, Entity(entity.kind, entity.account, name)
        case (
            access.RenameEntity(entity=entity)
            | access.DeleteEntity(entity=entity)
            | access.TagEntity(entity=entity)
            | access.SetInlinePolicy(entity=entity)
            | access.AttachPolicy(entity=entity)
            | access.SetBoundary(entity=entity)
            | access.SetProfileRole(profile=entity)
            | access.CreatePolicyVersion(policy=entity)
            | access.ChangePolicyVersion(policy=entity)
        ):
            return (entity,)
        case access.ChangeRole(account=account, name=name):
            return (Entity("role", account, name),)
        case _:
            return ()
