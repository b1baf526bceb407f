# What init containers do with mc. Each line runs by itself; one that begins with `!` must fail.
# The aliases `app` and `key` have the keys that the script creates.

mc alias set s "$URL" "$ROOT_USER" "$ROOT_PASSWORD"
mc ready s > /dev/null
mc admin info s | grep -o '"mode":"online"'

# Buckets
mc mb --ignore-existing s/photos s/public s/logs
mc mb -p --with-versioning s/versions
mc mb -p --with-lock s/locked
mc mb -p --region us-east-1 s/scratch
mc mb -p s/logs/2030/
! mc mb s/photos
! mc ls s/missing
mc ls s
mc version enable s/versions
mc version info s/versions
mc version info s/photos
mc tag set s/photos 'team=web&stage=test'
mc tag list s/photos
mc tag remove s/photos
mc anonymous set download s/public
mc anonymous get s/public
mc anonymous set upload s/logs/in
mc anonymous list s/logs
mc anonymous set public s/scratch
mc anonymous set none s/scratch
mc anonymous get s/scratch
mc ilm rule add --expire-days 30 s/logs
mc ilm rule add --prefix tmp/ --expire-days 1 s/logs
mc ilm rule add --noncurrent-expire-days 7 --expire-delete-marker s/versions
mc ilm rule ls s/logs
mc ilm rule export s/logs > /dev/null
mc ilm rule rm --all --force s/logs
echo '{"Rules": [{"ID": "old", "Status": "Enabled", "Expiration": {"Days": 9}}]}' | mc ilm import s/scratch
mc encrypt set sse-s3 s/scratch
mc encrypt info s/scratch
mc encrypt clear s/scratch
mc retention set --default governance 1d s/locked
mc retention info --default s/locked
mc quota set s/logs --size 1GiB
mc quota info s/logs
mc quota clear s/logs

# Events, for a receiver that is not up
mc event add s/photos arn:minio:sqs::APP:webhook --ignore-existing
mc event add s/photos arn:minio:sqs::APP:webhook --event put --suffix '*.jpg' -p
! mc event add s/photos arn:minio:sqs::APP:webhook
! mc event add s/photos arn:minio:sqs::MISSING:webhook
mc event ls s/photos
mc event add s/logs arn:minio:sqs::APP:webhook --event put,delete,ilm,replica,scanner
mc event add s/logs arn:minio:sqs::APP:webhook --event put --prefix in/
mc event rm s/logs arn:minio:sqs::APP:webhook --event put --prefix in/
mc event rm s/logs --force

# Objects
mc cp --attr 'room=blue;Cache-Control=no-cache' --tags a=b seed/a.txt s/photos/
mc cp -r seed/ s/public/ > /dev/null
mc mirror --overwrite --remove seed s/scratch/seed > /dev/null
mc diff seed s/scratch/seed
echo piped | mc pipe s/photos/piped
mc cat s/photos/piped
mc head -n 1 s/photos/a.txt
mc stat s/photos/a.txt
mc tag list s/photos/a.txt
mc cp s/photos/a.txt s/scratch/copy
mc mv s/scratch/copy s/scratch/moved
mc ls -r s/scratch
mc du s/public
mc find s/public --name '*.txt'
mc cat anonymous/public/a.txt
! mc cat anonymous/photos/a.txt
mc cp seed/a.txt s/versions/
mc rm s/versions/a.txt
mc undo s/versions/a.txt
mc ls --versions s/versions
mc cp seed/a.txt s/locked/
mc legalhold set s/locked/a.txt
mc legalhold info s/locked/a.txt
mc legalhold clear s/locked/a.txt
mc rm -r --force s/scratch/seed
! mc rb s/scratch
mc rb --force s/scratch

# Users and policies
mc admin user add s app app-secret
mc admin user add s guest guest-secret
! mc admin user add s short short
mc admin policy create s photos photos.json
mc admin policy info s photos > /dev/null
! mc admin policy info s missing
mc admin policy attach s photos --user app
! mc admin policy attach s missing --user app
! mc admin policy rm s photos
mc admin policy ls s
mc admin user info s app
mc alias set app "$URL" app app-secret
mc ls app | grep -v -e logs/ -e public/  # Trilith also lists the public buckets
mc cp seed/a.txt app/photos/own
mc ls app/photos
! mc ls app/versions
! mc admin user ls app
mc admin user disable s app
! mc ls app/photos
mc admin user enable s app

# Groups
mc admin group add s team app guest
mc admin policy attach s readwrite diagnostics --group team
mc admin group info s team
mc admin group ls s
mc admin user ls s
mc admin policy entities s --user app --group team --policy photos
mc ls app/versions
mc admin policy detach s readwrite --group team
! mc admin group rm s team
mc admin group rm s team app guest
mc admin group rm s team
mc admin user rm s guest
! mc admin user info s guest

# Access keys
mc admin user svcacct info s kept > /dev/null || mc admin user svcacct add s app --access-key kept --secret-key kept-secret
! mc admin user svcacct add s app --access-key kept --secret-key kept-secret
mc admin user svcacct ls s app
mc admin accesskey create s --access-key key --secret-key old-secret --name ci --description builds
mc admin accesskey edit s key --secret-key key-secret --policy photos.json
mc admin accesskey ls s | grep -o '"accessKey":"[a-z]*"'
mc alias set key "$URL" key key-secret
mc cat key/photos/own
! mc ls key/versions
mc admin accesskey disable s key
! mc cat key/photos/own
mc admin accesskey rm s key
