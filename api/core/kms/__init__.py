"""Named keys, which wrap the keys of encrypted objects. A named key is stored in the cluster itself or in Vault."""
