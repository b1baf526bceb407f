"""Storing the content of existing versions anew, encrypted or under another scheme: values, commands and queries."""
