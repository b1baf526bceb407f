"""Full backups: the metadata and all chunks, in a folder or an S3 bucket.

All functions block, and run in a command's process with the operator's identity.

A **destination** is the folder or bucket that receives the backups. A **run** is one backup in it: a manifest, a copy
of the metadata, and the chunks that this metadata references. Runs share their chunks.

This is format 1, which every later release reads. `tests/stored/full-backup-1.tar.xz` is a sample. All files are below
`trilith-backup/`, none is larger than 32 MiB, and all numbers are big-endian. Files are written once, except for
`retention` and for damaged files that a later run repairs.

    runs/RUN                the manifest as JSON (`destination.RunManifest`); readers ignore unknown fields
    states/RUN.metadata.N   part N, from 0, of the metadata backup file; up to 4 MiB, compressed with zlib
    states/RUN.ids.N        part N of the run's sorted chunk ids, 32 bytes each; compressed in the same way
    packs/XXXXX/X...        chunks as the cluster stores them, without additional replicas or parity (`catalog`)
    index/X...              the locations of the chunks in a group of packs
    verdicts/X...           damaged files as JSON, for the next run to repair; an empty X....settled deletes it
    retention               which files are locked until when, as JSON; only a cache that saves requests
    keys/NEW-OLD[.copy]     an old cluster key, encrypted with a newer one; the name has both key ids
    passwords/...           the cluster keys, encrypted with the backup password (`passwords`)
    claims/RUN.DATE         marks the runs that a refused server needs (`writers`)
    locks/...               the lock files of each command that is using the destination (`locks`)
    unfinished/...          files that are being written, if the destination is a folder

A pack is a sequence of blobs (`blobs`), one for each chunk, with the subject `chunk`. Every other file, except for
locks and claims, is one blob whose subject is the file's name.

In a bucket, all blobs outside `passwords/` are encrypted, and an unencrypted one is refused. The bucket's provider sees
the times of the runs and the sizes of the chunks, but no object names and no chunk ids.

New blobs are encrypted with the current cluster key. Each run, and `trilith cluster-key remove`, stores the old keys
encrypted with the current one. So the newest key decrypts everything, and an old key decrypts nothing that was written
after it was replaced.
"""
