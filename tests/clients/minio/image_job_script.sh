# What init jobs and charts run. Each line succeeds on MinIO, and on `trilith server`.
mc alias set job $URL $ROOT_USER "$ROOT_PASSWORD" --api S3v4 && mc alias ls job && mc --debug ready job/ 2> /dev/null
mc mb job/jobs && mc mb --with-lock job/jobs-locked && ! mc find job/missing
mc version suspend job/jobs && mc version info job/jobs | grep -i suspended
mc anonymous set download job/jobs && mc anonymous get job/jobs | grep download
mc ilm rule add --expire-days 7 --prefix tmp/ --tags a=b job/jobs && mc ilm rule add --noncurrent-expire-days 93 job/jobs
mc ilm rule ls job/jobs > rules && grep tmp/ rules && grep 93 rules
echo '{"Rules": [{"ID": "only", "Status": "Enabled", "Expiration": {"Days": 9}}]}' | mc ilm import job/jobs
mc ilm ls job/jobs > rules && grep only rules && ! grep tmp/ rules
mc event add job/jobs arn:minio:sqs::APP:webhook --event put --suffix .jpg && mc event ls job/jobs | grep .jpg
mc event add -p job/jobs arn:minio:sqs::APP:webhook --event put,delete --suffix .jpg
mc tag set job/jobs 'team=web&stage=test' && mc tag list job/jobs | grep stage
mc quota set job/jobs --size 1GB && mc quota clear job/jobs
mc retention set --default governance 30d job/jobs-locked
printf 'worker\nworker-secret\n' | mc admin user add job && mc admin user ls job | grep worker && ! mc admin user info job missing
echo '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::jobs/*"]}]}' > jobs.json
mc admin policy create job jobs jobs.json && mc admin policy info job jobs && mc admin policy ls job | grep jobs
mc admin group add job crew worker && mc admin policy attach job jobs --group=crew && mc admin group enable job crew
mc admin group info job crew | grep '^Policy.*: jobs$'
mc admin policy attach job readonly --user=worker && mc admin user info job worker | grep '^Policy.*: readonly$'
mc admin policy detach job readonly --user=worker && mc admin user disable job worker && mc admin user enable job worker
mc admin user svcacct add --access-key of-worker --secret-key key-secret --policy jobs.json job worker
mc admin user svcacct info job of-worker && ! mc admin user svcacct info job missing
export MC_HOST_key=http://of-worker:key-secret@${URL#*//}; echo one | mc pipe key/jobs/a && ! mc ls key/jobs-locked
mc admin config set job api cors_allow_origin=http://a.test && ! curl -si -H Origin:http://b.test $URL/jobs-locked/a | grep -i allow-origin
mc admin config set job api 'cors_allow_origin=*' && mc admin user rm job worker && mc rb --force job/jobs job/jobs-locked
mc alias rm job && ! mc alias ls job
