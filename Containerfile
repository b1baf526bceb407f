# A cluster in one container: podman build -t trilith . && podman run -p 9000:9000 -v store:/data trilith
ARG BASE=docker.io/library/python:3.13-slim

FROM ${BASE} AS build
COPY . /source
RUN python3 -m venv /opt/trilith \
 && /opt/trilith/bin/pip install --no-cache-dir --constraint /source/constraints.txt "/source[amqp,kafka,nats,tracing]"

FROM ${BASE}
COPY --from=build /opt/trilith /opt/trilith
RUN useradd --uid 1000 --home-dir /data --create-home trilith
ENV PATH=/opt/trilith/bin:$PATH TRILITH_DIR=/data
USER 1000
VOLUME /data
EXPOSE 9000 9001
STOPSIGNAL SIGTERM
HEALTHCHECK --start-period=2m CMD ["python3", "-c", \
  "import urllib.request as r; r.urlopen('http://127.0.0.1:9000/minio/health/cluster/read', timeout=5)"]
ENTRYPOINT ["trilith"]
CMD ["up", "--listen", "0.0.0.0", "--insecure-listen"]
