"""`trilith chaos large`: measures maintenance tasks in a cluster whose database is much larger than its memory."""
