"""Named keys: they wrap the keys of encrypted objects, in the cluster itself or in Vault."""
