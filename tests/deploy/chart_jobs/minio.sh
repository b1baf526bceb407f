# The job of MinIO's chart cannot write to its configuration folder, and creates only what a query does not find.
client() { /usr/bin/mc --insecure --config-dir /etc/minio/mc/ "$@"; }
client alias set own http://store:9000 "$(cat "$1/root-user")" "$(cat "$1/root-password")"
client stat own/files/key

client stat own/locked || client mb --with-lock own/locked
client ls own/versioned || client mb own/versioned
client rm -r --force own/versioned
client version enable own/versioned
client anonymous set download own/versioned
client anonymous set none own/files

client admin policy info own files || echo "the policy is new"
client admin policy create own files /jobs/files.json
client admin user info own worker || printf 'worker\nworker-secret\n' | client admin user add own
client admin policy attach own files --user=worker
client admin user svcacct info own of-worker ||
  client admin user svcacct add --access-key of-worker --secret-key key-secret --policy /jobs/files.json own worker
