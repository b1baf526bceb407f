"""Commands that invite, join, list, replace and remove hosts. `api.host.joining` does the work of a join."""
