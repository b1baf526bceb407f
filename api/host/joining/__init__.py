"""How hosts form a cluster: invitations, the protocol between the hosts, `trilith join` and `trilith autojoin`."""
