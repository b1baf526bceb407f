"""All that exists only for the sake of MinIO's users: its admin API, variables, drives, users and command line."""
