# Runs a cluster of three containers: openssl rand -hex 32 > secret && docker compose up
x-host: &host
  image: trilith
  pull_policy: never
  command: [autojoin, --s3-listen, 0.0.0.0, --insecure-listen]
  environment:
    TRILITH_HOSTS: trilith-1,trilith-2,trilith-3
    TRILITH_SECRET_FILE: /run/secrets/trilith
    TRILITH_ROOT_ACCESS_KEY: ${TRILITH_ROOT_ACCESS_KEY:-}
    TRILITH_ROOT_SECRET_KEY: ${TRILITH_ROOT_SECRET_KEY:-}
  secrets: [trilith]
  healthcheck:
    test: [CMD, curl, --fail, --silent, --noproxy, "*", "http://127.0.0.1:9000/minio/health/cluster/read?caught-up=true"]
    interval: 5s
    timeout: 10s
    start_period: 5m
  restart: unless-stopped
  stop_grace_period: 1m

services:
  trilith-1:
    <<: *host
    build: . # only one service builds the image, because parallel builds of one tag can fail
    hostname: trilith-1
    ports: ["127.0.0.1:9000:9000"]
    volumes: [data-1:/data]
  trilith-2:
    <<: *host
    hostname: trilith-2
    ports: ["127.0.0.1:9100:9000"]
    volumes: [data-2:/data]
  trilith-3:
    <<: *host
    hostname: trilith-3
    ports: ["127.0.0.1:9200:9000"]
    volumes: [data-3:/data]

secrets:
  trilith:
    file: ./secret

volumes:
  data-1:
  data-2:
  data-3:
