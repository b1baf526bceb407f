# Common shapes of a service for MinIO. `x-key` is the root key, and `x-init` the script of a container with MinIO's client.
services:
  init-container:
    command: server /data --console-address ":9001"
    environment: {MINIO_ROOT_USER: shop, MINIO_ROOT_PASSWORD: long-secret}
    volumes: [store:/data]
    healthcheck: {test: [CMD, mc, ready, local]}
    x-key: shop long-secret
    x-init: mc mb --ignore-existing store/files && mc anonymous set download store/files
  folder-as-bucket:
    entrypoint: sh
    command: -c 'mkdir -p /data/files && /usr/bin/minio server --address ":9000" /data'
    volumes: [store:/data]
    healthcheck: {test: [CMD-SHELL, "mc alias set own http://localhost:9000 minioadmin minioadmin && mc ready own"]}
    x-key: minioadmin minioadmin
  older-names:
    command: minio server /objects
    environment: {MINIO_ACCESS_KEY: shop, MINIO_SECRET_KEY: long-secret, MINIO_DOMAIN: minio}
    volumes: [./objects:/objects]
    healthcheck: {test: [CMD, curl, -f, "http://localhost:9000/minio/health/live"]}
    x-key: shop long-secret
    x-init: mc mb -p store/files && mc admin user add store app app-secret
  no-command:
    environment: {MINIO_ROOT_USER: shop, MINIO_ROOT_PASSWORD: long-secret, MINIO_DEFAULT_BUCKETS: "files:public,logs"}
    volumes: [store:/bitnami/minio/data]
    healthcheck: {test: [CMD-SHELL, "curl -f http://localhost:9000/minio/health/ready && curl -f http://localhost:9001"]}
    x-key: shop long-secret
  four-drives:
    command: server /drive{1...4}
    environment: {MINIO_ROOT_USER: shop, MINIO_ROOT_PASSWORD_FILE: password}
    volumes: [a:/drive1, b:/drive2, c:/drive3, d:/drive4]
    healthcheck: {test: [CMD, curl, -f, "http://localhost:9000/minio/health/cluster"]}
    x-key: shop from-a-secret
    x-init: mc mb -p store/files && mc version enable store/files
