"""Direct reads, in which an API process looks up an object in a member's database without going through Raft."""
