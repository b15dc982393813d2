#!/usr/bin/env bash
# make check-release: verifies a release as its users will, before it is published.
# Usage: debian/release-check.sh RELEASE [ROOT...]. A ROOT is a Debian system, and is not changed. Without one, Debian 12 and 13 are downloaded.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=debian/debian-root.sh
. debian/debian-root.sh

fail() { echo "check-release: $*" >&2 && exit 1; }

# install_from RELEASE ROOT WORK: runs in its own namespaces, so the web server and the mounts end with it.
install_from() {
  local root=$3/root
  mount -t tmpfs tmpfs "$3" && mkdir "$3"/{upper,work,root}
  mount -t overlay -o "lowerdir=$2,upperdir=$3/upper,workdir=$3/work" overlay "$root"
  mount --rbind /dev "$root/dev"
  mount -t proc proc "$root/proc"
  ip link set lo up
  python3 -m http.server --bind 127.0.0.1 --directory "$1" 80 &>/dev/null &
  for _ in {1..600}; do if (: </dev/tcp/127.0.0.1/80) 2>/dev/null; then break; else sleep 0.1; fi; done
  cp "$1"/{add-repository,SHA256SUMS} "$root/tmp"
  # shellcheck disable=SC2016  # the inner shell expands these
  chroot "$root" env -i -C /tmp PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive sh -ec '
    rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*
    ! grep -q "_arm64.deb$" SHA256SUMS || dpkg --add-architecture arm64
    sh add-repository http://127.0.0.1
    apt-get download $(sed -n "s/.*  \(.*\)_\(.*\)_\(.*\)\.deb$/\1:\3=\2/p" SHA256SUMS)
    grep "\.deb$" SHA256SUMS | sha256sum --check --quiet
    apt-get install -y luciactl
    luciactl --version'
}
[ "$1" != install-from ] || { install_from "${@:2}"; exit; }

release=$(realpath "$1") && shift
[ -e "$release/SHA256SUMS.asc" ] || fail "there is no release in $release. Run 'make release' first."
[ "$(id -u)" = 0 ] || fail "this needs root. Run 'sudo make check-release'."
for tool in mmdebstrap gpg gpgv ip python3; do
  command -v $tool >/dev/null || fail "$tool is missing. Run 'apt install mmdebstrap gpg gpgv iproute2 python3'."
done
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

gpg --homedir "$work" --dearmor <"$release/lucia-nodes.asc" >"$work/key.gpg"
gpgv --keyring "$work/key.gpg" "$release/SHA256SUMS.asc" "$release/SHA256SUMS"
env -C "$release" sha256sum --check --quiet SHA256SUMS
if [ $# = 0 ]; then
  for suite in bookworm trixie; do
    tool_root target/apt-$suite $suite apt
    set -- "$@" target/apt-$suite
  done
fi
for root; do
  unshare --mount --net --pid --kill-child debian/release-check.sh install-from "$release" "$(realpath "$root")" "$work"
done
echo 'check-release: passed'
