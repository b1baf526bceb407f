"""The processes and files of one host: creation of a cluster, the supervisor, key files, systemd."""
