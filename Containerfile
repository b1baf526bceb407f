# A cluster in one container: podman build -t trilith . && podman run -p 9000:9000 -v store:/data trilith
ARG BASE=docker.io/library/python:3.13-slim

FROM ${BASE} AS build
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev libldap-dev libsasl2-dev
COPY . /source
RUN python3 -m venv /opt/trilith \
 && /opt/trilith/bin/pip install --no-cache-dir --constraint /source/constraints.txt "/source[amqp,kafka,ldap,nats,tracing]" \
 && install /source/cluster/image/mc /opt/trilith/bin

FROM ${BASE} AS programs
# Health checks use curl. It depends on libldap, which the extra `ldap` needs, and whose package each Debian names anew.
RUN apt-get update && apt-get install --yes --no-install-recommends curl && rm -rf /var/lib/apt/lists/*
COPY --from=build /opt/trilith /opt/trilith
# The base image has no compiled standard library, which each new container would otherwise compile at its start.
RUN /opt/trilith/bin/trilith server --help > /dev/null && /opt/trilith/bin/python -P -m api --help > /dev/null
# Scripts for MinIO's image call its programs by these paths. Its `sh` is bash, which executes the last command of
# `sh -c` in its own place, so that the server gets the stop signal.
RUN ln -s /opt/trilith/bin/trilith /usr/bin/minio \
 && ln -s /opt/trilith/bin/trilith /usr/bin/docker-entrypoint.sh \
 && ln -sf /opt/trilith/bin/mc /usr/bin/mc \
 && ln -sf bash /usr/bin/sh
ENV PATH=/opt/trilith/bin:$PATH
EXPOSE 9000 9001
STOPSIGNAL SIGTERM
ENTRYPOINT ["trilith"]

# With `--target minio`: runs as root, as MinIO's image does, so that it can write to each volume of an existing service.
FROM programs AS minio
VOLUME /data
CMD ["server"]

FROM programs
RUN useradd --uid 1000 --home-dir /data --create-home trilith
ENV TRILITH_DIR=/data
USER 1000
VOLUME /data
HEALTHCHECK --start-period=2m CMD ["python3", "-c", \
  "import urllib.request as r; r.urlopen('http://127.0.0.1:9000/minio/health/cluster/read', timeout=5)"]
CMD ["up", "--listen", "0.0.0.0", "--insecure-listen"]
