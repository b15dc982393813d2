# shellcheck shell=sh
# Sourced on a container node: other versions of the agent, and broken ones, for the demo and the tests.
# Only a debug build poses as the version and has the fault that are appended to it (agent/src/host/build.rs).
set -e

# pose DIR VERSION [FAULT]: turns the release in DIR into another.
pose() {
  printf '\nlucia-test:%s:%s' "$2" "${3:-}" >>"$1/lucia-node-agent"
  "$1/lucia-node-agent" describe-release "$2" >"$1/release.json"
}

# archive DIR: replaces the release in DIR with its archive.
archive() {
  [ -d /var/tmp/packer ] || unpack /var/tmp/packer
  /var/tmp/packer/lucia-node-agent pack-release "$1" >"$1/lucia-node-agent_sample_amd64.tar"
  rm "$1/lucia-node-agent" "$1/release.json"
}

# unpack DIR: puts the repository's release in DIR.
unpack() {
  rm -rf "$1" && mkdir -p "$1"
  tar -xf /srv/lucia/lucia-node-agent_*_amd64.tar -C "$1"
}

# release DIR VERSION [FAULT]: makes a directory for `luciactl agents update`.
release() { unpack "$1" && pose "$@" && archive "$1"; }

# agent_package FILE VERSION [FAULT]: builds a package.
agent_package() {
  tree=/var/tmp/agent-package
  rm -rf $tree && dpkg-deb --raw-extract /srv/lucia/lucia-node-agent_*_amd64.deb $tree
  sed -i "s/^Version: .*/Version: $2/" $tree/DEBIAN/control
  pose $tree/usr/lib/lucia/package "$2" "${3:-}"
  dpkg-deb -Znone --build $tree "$1" >/dev/null
  rm -r $tree
}

# Lets a trial confirm a release in seconds.
shorten_trials() {
  echo 1 >/etc/lucia-test-heartbeat
  echo "${1:-2}" >/etc/lucia-test-trial-stable
}
