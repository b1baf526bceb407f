"""The object store itself, independent of any protocol: operations, the data path, access control and encryption."""
