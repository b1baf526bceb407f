"""Reads the folders of a stopped MinIO server. Only `removal.py` writes to them.

The reader contains no MinIO code, and needs at least half of the drives of each erasure set. It knows this format:

* a drive: `.minio.sys/format.json`: the layout (`xl-single`, `xl` or `fs`), the drive's id, and the erasure sets of its
  pool
* the pools: the object `.minio.sys/pool.bin`
* an object key: `BUCKET/KEY/xl.meta` on each drive of one erasure set; `__XLDIR__` stands for a trailing slash
* `xl.meta`: `XL2 `, a format number (1.0 to 1.3), the versions in msgpack, half of their XXH64, then small inline
  shards
* larger shards: `BUCKET/KEY/DATA-FOLDER/part.N`
* a shard: for each block of the part: 32 bytes of HighwayHash, then this drive's share of the block
* a shard's number: the entry of `EcDist` at the drive's position in its set; `EcIndex` is wrong after an object is
  copied onto itself
* parity: shard i is the value of a polynomial at i, in GF(256) modulo 0x11D
* compression: one S2 stream for each part, applied before encryption
* bucket settings: the object `.minio.sys/buckets/BUCKET/.metadata.bin`: the S3 configuration documents in msgpack
* users: JSON objects below `.minio.sys/config/iam`; a service account's policy is in its signed token
* `mc admin config`: the object `.minio.sys/config/config.json`
* an object key in the layout `fs`: the file or empty folder `BUCKET/KEY`, optionally with
  `.minio.sys/buckets/BUCKET/KEY/fs.json`

RustFS copies users and settings to `.rustfs.sys`, and stops updating `.minio.sys`.

MinIO's successors add fields without changing the format number. The reader therefore refuses any unknown format
number, algorithm, field or `x-minio-internal-` entry, and reports its name. This applies to `format.json`, `xl.meta`,
`fs.json`, bucket settings, IAM files and sign-in settings. An unknown header of an object is reported, but not refused.
The reader also refuses `xl.json` and `V1Obj`, which MinIO releases before July 2020 wrote.

A permission error aborts the import, and is never counted as lost data. The reader has these limits:

* length of a key, which also limits the nesting of folders: 1,024 bytes
* one `xl.meta`, without its inline shards: 64 MiB, 200,000 versions
* one version: 10,000 parts, 50 TiB
* one erasure coding block: 10 MiB
* one S2 block: 4 MiB
* `format.json`: 1 MiB
* `fs.json`: 4 MiB
* one object in `.minio.sys`: 16 MiB
* all IAM files together: 256 MiB
* nesting in JSON and msgpack: Python's recursion limit
* names from one folder that are kept in memory: 1,000; the names of a larger folder are spilled to `TMPDIR`

Volumes that MinIO 2023-08 to 2025-01 wrote are tested (`python -m tests.minio_volumes.make`). The layout `fs`, Silo's
files, users encrypted with the root password and content encrypted with ChaCha20 are tested only with files that the
tests write.
"""
