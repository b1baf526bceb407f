# Common shapes of a job with MinIO's client. No job waits for a health check.
x-job: &job
  image: minio/mc
  depends_on: [store]

services:
  store:
    image: minio/minio
    command: server /data
    environment: {MINIO_ROOT_USER: shop, MINIO_ROOT_PASSWORD: long-secret}
    ports: ["127.0.0.1::9000"]
  older-names:
    <<: *job
    entrypoint: >
      /bin/sh -ec "
      /usr/bin/mc config host add own http://store:9000 shop long-secret S3v4;
      /usr/bin/mc mb own/older-names;
      /usr/bin/mc policy set download own/older-names;
      /usr/bin/mc admin user add own app app-secret;
      /usr/bin/mc admin policy set own readwrite user=app;
      until (/usr/bin/mc config host add app http://store:9000 app app-secret) do sleep 1; done;
      echo seed | /usr/bin/mc pipe app/older-names/seed
      "
  as-in-a-chart:
    <<: *job
    user: "1001"
    read_only: true
    entrypoint: [/bin/bash, -ec]
    command:
      - |
        wait-for-port --host=store --state=inuse --timeout=600 9000
        mc() { command mc --insecure --config-dir /etc/minio/mc/ "$$@"; }
        mc alias set own http://store:9000 shop long-secret
        mc mb --ignore-existing own/as-in-a-chart
        mc policy download own/as-in-a-chart
        echo seed | mc pipe own/as-in-a-chart/seed
  only-arguments:
    <<: *job
    environment: {MC_HOST_own: "http://shop:long-secret@store:9000"}
    command: mb --ignore-existing own/only-arguments
