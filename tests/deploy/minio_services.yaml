# Common shapes of a service for MinIO. The label `key` is the root key, and `init` a script with MinIO's client.
x-minio: &minio
  image: minio/minio
  ports: ["127.0.0.1::9000"]

services:
  init-container:
    <<: *minio
    command: server /data --console-address ":9001"
    environment: {MINIO_ROOT_USER: shop, MINIO_ROOT_PASSWORD: long-secret}
    volumes: [store:/data]
    healthcheck: {test: [CMD, mc, ready, local]}
    labels: {key: shop long-secret, init: mc mb --ignore-existing store/files && mc anonymous set download store/files}
  folder-as-bucket:
    <<: *minio
    entrypoint: sh
    command: -c 'mkdir -p /data/files && /usr/bin/minio server --address ":9000" /data'
    environment: {MINIO_ROOT_USER: minioadmin, MINIO_ROOT_PASSWORD: minioadmin}
    volumes: [store:/data]
    healthcheck: {test: [CMD-SHELL, "mc alias set own http://localhost:9000 minioadmin minioadmin && mc ready own"]}
    labels: {key: minioadmin minioadmin}
  older-names:
    <<: *minio
    command: minio server /objects
    environment: {MINIO_ACCESS_KEY: shop, MINIO_SECRET_KEY: long-secret, MINIO_DOMAIN: minio}
    volumes: [./objects:/objects]
    healthcheck: {test: [CMD, curl, -f, "http://localhost:9000/minio/health/live"]}
    labels: {key: shop long-secret, init: mc mb -p store/files && mc admin user add store app app-secret}
  no-command:
    <<: *minio
    environment: {MINIO_ROOT_USER: shop, MINIO_ROOT_PASSWORD: long-secret, MINIO_DEFAULT_BUCKETS: "files:public,logs"}
    volumes: [store:/bitnami/minio/data]
    healthcheck: {test: [CMD-SHELL, "curl -f http://localhost:9000/minio/health/ready && curl -f http://localhost:9001"]}
    labels: {key: shop long-secret}
  four-drives:
    <<: *minio
    command: server /drive{1...4}
    environment: {MINIO_ROOT_USER: shop, MINIO_ROOT_PASSWORD_FILE: password}
    secrets: [password]
    volumes: [drive1:/drive1, drive2:/drive2, drive3:/drive3, drive4:/drive4]
    healthcheck: {test: [CMD, curl, -f, "http://localhost:9000/minio/health/cluster"]}
    labels: {key: shop from-a-secret, init: mc mb -p store/files && mc version enable store/files}
  only-secrets:
    <<: *minio
    command: server /data
    user: "1001:1001"
    secrets: [access_key, secret_key]
    volumes: [store:/data]
    healthcheck: {test: [CMD, mc, ready, local]}
    labels: {key: shop from-a-secret, init: mc mb -p store/files}
  for-the-default-image:
    <<: *minio
    entrypoint: sh
    command: -c 'mkdir -p /data/files && minio server /data'
    secrets: [access_key, secret_key]
    volumes: [store:/data]
    healthcheck: {test: [CMD, curl, -f, "http://localhost:9000/minio/health/cluster"]}
    labels: {key: shop from-a-secret}

secrets:
  password: {file: ./password}
  access_key: {file: ./user}
  secret_key: {file: ./password}

volumes: {store: {}, drive1: {}, drive2: {}, drive3: {}, drive4: {}}
