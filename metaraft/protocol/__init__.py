"""The interface of the metadata service that other packages may import: data model, commands, queries and client."""
