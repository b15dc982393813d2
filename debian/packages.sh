#!/usr/bin/env bash
# Debian packages and their flat, signed repository.
#   packages.sh release [ARCH...]           make packages: compiles and packages in a bookworm root, into target/packages
#   packages.sh from PROGRAMS OUT [VERSION] for tests: packages built programs on this machine, uncompressed, in seconds
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
# shellcheck source=debian/debian-root.sh
. debian/debian-root.sh
# shellcheck source=debian/repository.sh
. debian/repository.sh

fail() { echo "packages: $*" >&2 && exit 1; }

# publish WORK OUT: OUT becomes the repository of what was built in WORK.
publish() {
  local new=$1/repository
  rm -rf "$new" && mkdir "$new"
  mv "$1"/lucia*_* "$new"
  sign_repository "$new"
  rm -rf "$2" && mv "$new" "$2"
}

copy_source() {
  rm -rf "$1/source" "$1"/lucia*_* && mkdir -p "$1/source"
  tar -c --exclude=target --exclude='./.?*' --exclude=./tests/fuzz . | tar -x --no-same-owner -C "$1/source"
}

# build WORK ARCH. Linked against the older suite's libc, the programs run on both.
build() {
  local root=target/build-root tools=build-essential,debhelper rust
  rust=$(qualification/cargo.sh sysroot)
  if [ "$2" = amd64 ]; then
    tool_root $root bookworm $tools
  else
    root=$root-arm64
    tool_root $root bookworm $tools,gcc-aarch64-linux-gnu,libc6-dev-arm64-cross,libc6:arm64,qemu-user --architectures=amd64,arm64
  fi
  in_root $root "$1" "$rust" env -C source CARGO_TARGET_DIR=/build/target dpkg-buildpackage --host-arch "$2" --build=binary --no-sign
}

release() {
  local work=target/packages-build tool arch
  [ $# -gt 0 ] || set -- amd64
  for arch; do
    [[ $arch =~ ^(amd64|arm64)$ ]] || fail "unknown architecture $arch. Use ARCH=amd64, ARCH=arm64 or ARCH='amd64 arm64'."
    [ "$arch" = amd64 ] || [ -d "$(qualification/cargo.sh sysroot)/lib/rustlib/aarch64-unknown-linux-gnu" ] ||
      fail "Rust's standard library for arm64 is missing. Run 'rustup target add aarch64-unknown-linux-gnu' in this directory."
  done
  [ "$(uname -m)" = x86_64 ] || fail "packages are built on amd64, also those for arm64. On this machine, use 'make build'."
  [ "$(id -u)" = 0 ] || fail "building in a Debian root needs root. Run 'sudo make packages'."
  for tool in mmdebstrap apt-ftparchive gpg gpg-agent; do
    command -v $tool >/dev/null || fail "$tool is missing. Run 'apt install mmdebstrap apt-utils gpg gpg-agent'."
  done
  use_lasting_key /var/lib/lucia-packages target/packages-key.asc
  # Under sudo, cargo runs as the owner of the checkout.
  mkdir -p $work/.cargo && chown --reference=. target $work
  exec 9<$work && flock 9
  qualification/cargo.sh vendor --quiet --locked --respect-source-config $work/vendor >/dev/null
  printf '[source.crates-io]\nreplace-with = "vendor"\n[source.vendor]\ndirectory = "vendor"\n' >$work/.cargo/config.toml
  copy_source $work
  for arch; do build $work "$arch"; done
  publish $work target/packages
  echo "packages: done, signed with ${KEY:-$key_file (keep it secret)}. On each machine: sh PATH/TO/packages/add-repository"
}

from() {
  local programs=$1 out=$2 version=${3:-} work=$2.build program
  key_file=$(dirname "$out")/key.asc
  copy_source "$work"
  mkdir -p "$work/programs"
  for program in lucia-node-agent lucia-controller lucia-enrollment-worker luciactl lucia-connector lucia-node-contact lucia-node-provision; do
    [ -e "$programs/$program" ] || continue
    strip -o "$work/programs/$program" "$programs/$program"
    # Another version has other bytes, and so another release id. A debug agent also reports it (agent/src/host/build.rs).
    [ -z "$version" ] || printf '\nlucia-test:%s:' "$version" >>"$work/programs/$program"
  done
  [ -z "$version" ] || sed -i "1s/(.*)/($version)/" "$work/source/debian/changelog"
  env -C "$work/source" PROGRAMS=../programs DPKG_DEB_COMPRESSOR_TYPE=none DEB_RULES_REQUIRES_ROOT=no debian/rules binary
  publish "$work" "$out"
  rm -rf "$work"
}

case ${1:-} in
  release) release "${@:2}" ;;
  from) from "${@:2}" ;;
  *) fail 'usage: packages.sh release [ARCH...] | from PROGRAMS OUT [VERSION]' ;;
esac
