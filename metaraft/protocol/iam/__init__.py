"""The data types, commands and queries for access control (IAM) in the metadata."""
