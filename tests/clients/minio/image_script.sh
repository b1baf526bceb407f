# What jobs run inside the server's container. Each line succeeds on MinIO, and on `trilith server`.
! mc alias set own $URL $ROOT_USER wrong-secret
mc alias set own $URL $ROOT_USER "$ROOT_PASSWORD" --api S3v4 && mc ready own
mc mb own/inner && ! mc mb own/inner
mc mb -p --with-lock --region eu-west-1 own/inner own/inner-locked
mc ls own | grep inner-locked
mkdir -p seed/sub && echo one > seed/a && echo two > seed/sub/b && mc cp seed/a own/inner
mc anonymous set download own/inner && curl -fs $URL/inner/a
mc cp -r seed own/inner && curl -fs $URL/inner/seed/sub/b
mc cp --recursive seed/ own/inner/seed2 && curl -fs $URL/inner/seed2/sub/b
mc cp seed/sub/b own/inner/seed2 && curl -fs $URL/inner/seed2/b
mc cp -r own/inner/seed/ back && cmp back/sub/b seed/sub/b
mc mirror --quiet seed own/inner/m && curl -fs $URL/inner/m/a
mc rm -r --force own/inner/seed && ! curl -fs $URL/inner/seed/a && ! curl -fs $URL/inner/seed2/a && curl -fs $URL/inner/a
mc anonymous set none own/inner && ! curl -fs $URL/inner/a
mc anonymous set public own/inner/m/ && curl -fs $URL/inner/m/a && ! curl -fs $URL/inner/a
mc anonymous set private own/inner/m/ && ! curl -fs $URL/inner/m/a
mc version enable own/inner && mc stat own/inner && ! mc stat own/inner/missing
mc admin user add own inner inner-secret && mc admin policy attach own readwrite --user inner
mc admin user svcacct add own inner --access-key inner-job --secret-key job-secret && mc admin info own
export MC_HOST_job=http://inner-job:job-secret@${URL#*//}; echo three | mc pipe job/inner/c && mc cat job/inner/c | grep three
printf '%s\n' $ROOT_USER "$ROOT_PASSWORD" | mc alias set piped $URL && mc stat piped/inner/c
mc cp -r own/inner/m fetched/ && cmp fetched/m/sub/b seed/sub/b
mc cp seed/a own/inner//no-prefix && mc cat own/inner/no-prefix | grep one
echo new > seed/new && mc mirror seed own/inner/m && mc stat own/inner/m/new
! mc ilm rule ls own/inner
mc anonymous set download 'own/inner/*' && curl -fs $URL/inner/a && ! curl -s "$URL/inner?list-type=2" | grep '<Key>'
echo page | mc pipe own/inner/index.html && curl -fsI $URL/inner/index.html | grep -i '^content-type: text/html'
! mc rb own/inner && mc rb --force own/inner own/inner-locked
