"""What each command declares about itself."""

from random import Random

import pytest

from metaraft.protocol.command_and_query import Command, Done
from metaraft.protocol.commands import AnyCommand
from tests.metaraft.structs import drawn, structs_in

DECLARED = """
CreateBucket              1  light  always     all
DeleteBucket              1  heavy  never      all
SetVersioning             1  light  never      all
SetScheme                 2  light  never      all
SetBucketEncryption       3  light  never      all
SetBucketSetting          1  light  never      all
PutObject                 1  light  always     one
CopyObject                1  heavy  always     one
DeleteObject              1  light  never      one
DeleteObjects             3  heavy  never      listed
SetTags                   1  light  always     one
SetAcl                    2  light  sometimes  one
Transact                  3  heavy  sometimes  operations
CheckObject               3  light  never      none
RenameObject              3  heavy  always     two
CreateUpload              1  light  always     none
PutPart                   1  light  always     none
CopyPart                  1  heavy  always     none
CompleteUpload            1  heavy  always     one
AbortUpload               1  light  never      none
AddEdge                   3  light  never      all
RemoveEdge                3  light  never      all
ReportEdge                3  light  never      none
AddStandby                7  light  always     all
EnrollStandby             7  light  never      all
LimitStandby              7  light  never      all
RemoveStandby             7  light  never      all
ReportStandby             7  light  never      none
FenceCluster              7  light  never      all
LiftFence                 8  light  never      all
SetCompression            4  light  never      all
SetCaching                3  light  never      all
ResumeCluster             1  light  never      all
StartBackup               4  light  never      all
ReportBackup              4  light  never      none
SetBackupSchedule         4  light  never      all
RecordBackupCleanupError  4  light  never      all
ForgetBackup              4  light  never      all
SwitchFeed                3  light  never      all
SetSubscriptions          3  light  never      all
RemoveSubscription        3  light  never      all
ReplayChanges             3  light  never      all
SkipChanges               3  light  never      all
ReportProgress            3  light  never      none
TrimFeed                  3  heavy  never      none
SetLifecycle              3  light  never      all
ApplyExpiries             3  heavy  never      expiries
SetBucketLock             3  light  never      all
SetRetention              3  light  never      one
RestoreObject             3  light  never      one
SetLegalHold              3  light  never      one
StartJob                  3  heavy  always     all
AdvanceJob                3  heavy  always     all
SetJobState               3  heavy  never      all
RenamePrefix              3  heavy  always     all
SetInventory              4  heavy  never      all
StartInventoryReport      4  heavy  always     all
AdvanceInventoryReport    4  light  always     none
FinishInventoryReport     4  heavy  never      all
FailInventoryReport       4  heavy  never      all
AddSnapshot               3  heavy  always     all
RemoveSnapshot            3  heavy  never      all
SetHistory                3  light  never      all
SetSchedules              3  heavy  never      all
EraseKey                  3  heavy  never      one
MaintainSnapshots         3  heavy  never      all
RegisterDisk              1  light  never      all
ReplaceDisk               2  light  never      all
ChangeDisk                2  light  never      all
RenameZone                4  light  never      all
RemoveDisk                2  light  never      all
RecordDiskDown            2  light  never      all
AddHolders                1  light  always     none
DropSurplusReplicas       2  light  never      none
DropGarbage               4  heavy  never      none
DropHolder                1  light  never      all
ReleaseChunkReferences    1  heavy  never      none
ConvertChunks             2  heavy  never      all
MarkGarbage               1  heavy  never      none
AcquireLease              1  light  never      all
RenewShare                4  light  never      none
ReserveRateLimitTime      4  light  never      none
ReportRepair              2  light  never      none
ReportSlices              4  light  never      none
RecordUnderReplicated     2  light  never      none
RaiseLevel                1  light  never      all
SetRateLimits             4  light  never      all
SetQuota                  3  heavy  never      all
SignOut                   4  light  never      all
AddClass                  3  heavy  never      all
SetClassDisks             3  heavy  never      all
RemoveClass               3  light  never      all
SetTarget                 3  heavy  never      all
RemoveTarget              3  heavy  never      all
SetRegistry               3  heavy  never      all
SetSharedFiles            3  heavy  never      all
SetHostState              3  heavy  never      all
SetReplication            3  heavy  never      all
AdvanceLink               3  heavy  always     all
RecordDelivery            3  light  never      one
RecordDeliveries          4  heavy  never      notes
RecordLinkError           3  light  never      none
RequestLinkCheck          4  light  never      none
RecordLinkChecked         4  light  never      none
VerifyLinks               4  light  never      none
RecordVerificationStep    4  heavy  sometimes  repairs
RequeueKey                3  heavy  never      one
EncryptExisting           3  light  never      all
StagePart                 3  heavy  always     none
Rewrite                   3  heavy  never      one
RecordRewriteError        3  light  never      none
ConfirmClock              3  light  never      all
Touch                     1  light  never      all
AddNamedKey               3  light  never      all
ChangeNamedKey            3  light  never      all
RotateNamedKey            3  light  never      all
ResealNamedKey            3  light  never      all
RemoveNamedKey            3  light  never      all
RewrapKeys                3  heavy  never      none
SetObjectKey              3  light  never      one
AddUser                   1  light  never      all
RemoveUser                1  light  never      all
JoinAccount               3  light  never      all
AddAccessKey              1  light  never      all
RemoveAccessKey           1  light  never      all
CreateUser                2  light  never      all
CreateGroup               2  light  never      all
CreateRole                2  light  never      all
CreatePolicy              2  light  never      all
CreateProfile             3  light  never      all
SetProfileRole            3  light  never      all
DeleteEntity              2  light  never      all
RenameEntity              2  light  never      all
ChangeRole                2  light  never      all
TagEntity                 2  light  never      all
SetMembership             2  light  never      all
SetInlinePolicy           2  light  never      all
AttachPolicy              2  light  never      all
SetBoundary               2  light  never      all
CreatePolicyVersion       2  light  never      all
ChangePolicyVersion       2  light  never      all
ChangeAccessKey           2  light  never      all
ReportKeyUse              2  heavy  always     all
ReplaceSealedSecrets      2  heavy  never      all
"""
"""Name, lowest level, weight, when it grows the metadata, and the keys that it changes."""

GROWS_IF = {
    "Transact": lambda command: (
        not {type(one).__name__ for one in command.operations} <= {"DeleteObject", "CheckObject"}
    ),
    "RecordVerificationStep": lambda command: bool(command.repairs),
    "SetAcl": lambda command: command.acl not in (None, ()),
}

OF_OPERATION = {"CheckObject": "none", "RenameObject": "two"}

CHANGED_KEYS = {
    "none": lambda _: (),
    "one": lambda command: (command.key,),
    "two": lambda command: (command.source_key, command.key),
    "operations": lambda command: tuple(
        key for one in command.operations for key in CHANGED_KEYS[OF_OPERATION.get(type(one).__name__, "one")](one)
    ),
    "repairs": lambda command: tuple(one.key for one in command.repairs),
    "notes": lambda command: tuple(one.key for one in command.notes),
    "listed": lambda command: tuple(deletion.key for deletion in command.deletions if deletion),
    "expiries": lambda command: tuple(expiry.key for expiry in command.expiries),
    "all": lambda _: None,
}

ROWS = {name: rest for name, *rest in map(str.split, DECLARED.strip().splitlines())}
COMMANDS = {kind.__name__: kind for kind in structs_in(AnyCommand) if issubclass(kind, Command)}


def test_the_table_has_every_command() -> None:
    assert ROWS.keys() == COMMANDS.keys()


@pytest.mark.parametrize("name", ROWS)
@pytest.mark.slow
def test_a_command_declares_what_the_table_says(name: str) -> None:
    level, weight, grows, keys = ROWS[name]
    draw = Random(name)
    commands = [drawn(COMMANDS[name], draw) for _ in range(50)]
    for command in commands:
        assert (command.level_min, command.heavy) == (int(level), weight == "heavy")
        assert command.grows is (GROWS_IF[name](command) if grows == "sometimes" else grows == "always")
        assert command.changed_keys == CHANGED_KEYS[keys](command)
    assert len({command.grows for command in commands}) == (2 if grows == "sometimes" else 1)


def test_a_command_that_lacks_a_declaration_cannot_be_defined() -> None:
    with pytest.raises(TypeError, match="the command Forgetful must declare grows, heavy"):

        class Forgetful(Command[Done], frozen=True):
            level_min = 2
