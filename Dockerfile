# Runs a cluster in one container: docker build -t trilith . && docker run -p 9000:9000 -v store:/data trilith
# The Debian package of a release is built for the Debian release of the base image.
ARG BASE=docker.io/library/python:3.15-slim-trixie

# The libraries have their own layer, which is rebuilt only if the list of dependencies changes.
FROM ${BASE} AS requirements
COPY pyproject.toml /
RUN python3 -c "import tomllib; project = tomllib.load(open('/pyproject.toml', 'rb'))['project']; \
extras = [listed for name, listed in project['optional-dependencies'].items() if name != 'dev']; \
print(*sum(extras, project['dependencies']), sep='\n')" > /requirements.txt

FROM ${BASE} AS libraries
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev libldap-dev libsasl2-dev
RUN python3 -m venv /opt/trilith && python3 -m venv /opt/build && /opt/build/bin/pip install --no-cache-dir hatchling
COPY --from=requirements /requirements.txt /
COPY constraints.txt /
# bonsai is compiled, because its wheel has a copy of libldap, which Debian's security updates would not reach.
RUN /opt/trilith/bin/pip install --no-cache-dir --no-binary bonsai --constraint /constraints.txt -r /requirements.txt

FROM libraries AS build
COPY . /source
RUN cd /source && /opt/build/bin/hatchling build --target wheel \
 && /opt/trilith/bin/pip install --no-index --no-deps --no-warn-script-location --root /installed dist/*.whl

FROM ${BASE} AS system
# Health checks use curl. Installing curl also installs libldap, which the `ldap` extra needs and whose package name
# changes with each Debian release.
RUN apt-get update && apt-get install --yes --no-install-recommends curl && rm -rf /var/lib/apt/lists/*
# Precompile the standard library. The base image has no bytecode, so each new container would compile it at startup.
RUN python3 -c "import compileall, re, sysconfig; \
compileall.compile_dir(sysconfig.get_path('stdlib'), rx=re.compile('/(site-packages|test|idlelib|tkinter)/'), quiet=1)"
# Scripts that were written for MinIO's image call its programs by these paths. As in that image, `sh` is bash, which
# runs the last command of `sh -c` with exec, so that the server receives the stop signal.
RUN ln -s /opt/trilith/bin/trilith /usr/bin/minio \
 && ln -s /opt/trilith/bin/trilith /usr/bin/docker-entrypoint.sh \
 && ln -sf bash /usr/bin/sh
COPY --from=libraries /opt/trilith /opt/trilith
# A new volume inherits the mode of this folder, so that any user id can write to it.
RUN install --directory --mode 777 /data
VOLUME /data
ENV PATH=/opt/trilith/bin:$PATH
EXPOSE 9000 9001
STOPSIGNAL SIGTERM
ENTRYPOINT ["trilith"]

# The image of `--target minio` runs as root, like MinIO's image, so that it can write to an existing service's volumes.
FROM system AS minio
# MinIO's client is a separate program under the AGPL. Debian's package includes its licence. The pin leaves out only
# Debian's revision, so that a rebuild gets Debian's security fixes.
ARG MC_VERSION=0.0~20250403
RUN apt-get update && apt-get install --yes --no-install-recommends "minio-client=$MC_VERSION-*" \
 && rm -rf /var/lib/apt/lists/* \
 && dpkg-query --show --showformat='The source of this program is the Debian source package ${source:Package} ${source:Version}:\n\
https://snapshot.debian.org/package/${source:Package}/${source:Version}/\nUpstream: ${Homepage}\n' minio-client \
    > /usr/share/doc/minio-client/SOURCE
COPY cluster/image/ /usr/bin/
CMD ["server"]
COPY --from=build /installed /

# The image of `--target mc` replaces MinIO's client image, for jobs that pass only arguments and set no entry point.
FROM minio AS mc
ENTRYPOINT ["mc"]
CMD []

FROM system
RUN useradd --uid 1000 --home-dir /data trilith
ENV TRILITH_DIR=/data
USER 1000
HEALTHCHECK --start-period=2m CMD ["curl", "--fail", "--silent", "--show-error", "--noproxy", "*", "--max-time", "5", \
  "http://127.0.0.1:9000/minio/health/cluster/read"]
CMD ["up", "--s3-listen", "::", "--insecure-listen"]
COPY --from=build /installed /
