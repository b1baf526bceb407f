#!/bin/sh
# Installs the missing clients of Debian. Without root it prints the command to run as root.
# The tests install those of PyPI, npm and Maven, each in its own environment (environments.py).
set -eu
missing=
need() { # package, file of it
  [ -e "$2" ] || missing="$missing $1"
}
need awscli /usr/bin/aws
need python3-boto3 /usr/lib/python3/dist-packages/boto3/__init__.py
need rclone /usr/bin/rclone
need restic /usr/bin/restic
need chromium /usr/bin/chromium
need chromium-driver /usr/bin/chromedriver
need systemd /usr/lib/systemd/systemd
need prometheus /usr/bin/promtool
need nginx /usr/sbin/nginx
need haproxy /usr/sbin/haproxy
need nats-server /usr/sbin/nats-server
need openssl /usr/bin/openssl
command -v curl >/dev/null || missing="$missing curl"
command -v java >/dev/null || missing="$missing default-jdk-headless"
command -v mvn >/dev/null || missing="$missing maven"
command -v npm >/dev/null || missing="$missing npm"
[ -n "$missing" ] || exit 0
install="apt-get install -y -qq --no-install-recommends$missing"
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
  printf 'These clients are needed by the tests and not installed:%s\nInstall them as root: apt-get update && %s\n' "$missing" "$install" >&2
  exit 1
fi
apt-get update -qq
for server in prometheus nginx haproxy nats-server; do # only their programs are needed, not running servers
  case $missing in *$server*) [ ! -d /run/systemd/system ] || systemctl mask --quiet $server.service ;; esac
done
DEBIAN_FRONTEND=noninteractive $install >/dev/null
