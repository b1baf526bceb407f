"""The running metadata member: the loop that drives Raft, proposals of commands, reads, and membership."""
