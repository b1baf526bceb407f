# The command names of older releases of MinIO's client, which the image's `mc` accepts.
mc config host add older $URL $ROOT_USER "$ROOT_PASSWORD" S3v4 && mc mb older/older && echo one | mc pipe older/older/a
mc --quiet config host add --lookup auto also $URL $ROOT_USER "$ROOT_PASSWORD" --api S3v4 && mc stat also/older/a
mc policy set download older/older && curl -fs $URL/older/a && mc --json policy get older/older | grep '"download"'
mc policy none older/older && ! curl -fs $URL/older/a
mc --insecure policy public older/older && curl -fs $URL/older/a && ! mc policy set typo older/older
mc ilm add --expiry-days 17 older/older && mc ilm export older/older | grep '"Days":17'
mc ilm add --noncurrentversion-expiration-days 19 --expired-object-delete-marker older/older && mc ilm export older/older | grep 19
echo '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::older/*"]}]}' > older.json
mc admin policy add older older older.json && mc admin user add older senior senior-secret && mc admin group add older seniors senior
mc admin policy set older readwrite,older user=senior && mc admin policy set older readwrite,older user=senior
mc admin policy set older older user=senior && mc admin user info older senior | grep '^PolicyName: older$'
! mc admin policy set older missing user=senior && mc admin user info older senior | grep '^PolicyName: older$'
mc admin policy set older '' user=senior && ! mc admin user info older senior | grep '^PolicyName: older'
mc admin policy set older readwrite group=seniors && mc admin policy set older readonly group=seniors
mc admin group info older seniors | grep '^Policy: readonly$'
! mc admin policy set older readonly user=missing && ! mc admin policy set older readonly senior
