"""Direct reads: an API process itself reads the database of a member on its host."""
