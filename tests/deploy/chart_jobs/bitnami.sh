# The job of Bitnami's chart restarts the server, repeats every change, and finds policies in the output of `info`.
has_policy() { mc admin "$1" info own "$2" | grep "^Policy.*: .*$3"; }
wait-for-port --host=store --state=inuse --timeout=600 9000
mc alias set own http://store:9000 "$(cat "$1/root-user")" "$(cat "$1/root-password")"
mc admin config set own region name=us-east-1
mc admin service restart own --wait --json

mc admin policy create own files /jobs/files.json
mc admin user add own worker worker-secret
for policy in files readwrite; do
  has_policy user worker $policy || mc admin policy attach own $policy --user=worker
done
has_policy user worker readwrite
mc admin policy detach own readwrite --user=worker
mc admin user enable own worker
mc admin group add own crew worker
has_policy group crew files || mc admin policy attach own files --group=crew
has_policy group crew files
mc admin group enable own crew

mc mb own/locked --ignore-existing --region=us-east-1 --with-lock
mc mb own/versioned --ignore-existing
mc version enable own/versioned
mc version suspend own/files
echo '{"Rules": [{"ID": "old", "Status": "Enabled", "Expiration": {"Days": 7}, "Filter": {"Prefix": "tmp"}}]}' |
  mc ilm import own/versioned
mc quota set own/versioned --size 10GiB
mc quota clear own/files
mc tag set own/versioned 'team=web&stage=test'
