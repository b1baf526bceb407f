"""Commands for the hosts of a running cluster: inviting, joining, listing, replacing and removing them."""
