"""Named keys: the KMS keys that wrap (encrypt) the keys of encrypted objects. A named key is stored in the cluster
itself or in Vault."""
