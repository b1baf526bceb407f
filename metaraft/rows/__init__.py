"""The format of the metadata rows (keys and checksums), and the two stores for them: LMDB and memory."""
