# What jobs of charts run with MinIO's client. Each line succeeds on MinIO, and on `trilith server`.
mc alias set own $URL $ROOT_USER "$ROOT_PASSWORD"
mc mb -p own/settings
mc admin config set own api cors_allow_origin=http://a.test requests_max=100
! curl -si -H Origin:http://b.test $URL/settings/a | grep -i allow-origin
mc admin config get own api --json | grep '"value":"http://a.test"'
mc admin config export own | grep ^api > saved && mc admin config reset own api cors_allow_origin
curl -si -H Origin:http://b.test $URL/settings/a | grep -i allow-origin
mc admin config import own < saved
mc admin config reset own api && mc rb own/settings
mc admin config set own api | grep cors_allow_origin
! mc admin config set own api typo=1
! mc admin config get own notify_webhook:missing
# MinIO may still refuse connections after this line, so it is the last.
mc admin service restart own --wait --json
