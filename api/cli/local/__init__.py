"""Commands that create, start and stop the processes of one host, and show the cluster's status."""
