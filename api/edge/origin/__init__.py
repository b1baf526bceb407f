"""What an API process does for edges: it admits their requests, and gives them references, tickets and blocks."""
