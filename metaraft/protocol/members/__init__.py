"""The connections to the members, whose number changes while the cluster runs."""
