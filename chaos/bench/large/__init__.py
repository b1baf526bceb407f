"""`trilith chaos measure large`: times maintenance tasks in a cluster whose database is much larger than its memory."""
