#!/usr/bin/env bash
# make macos: cross-compiles luciactl for Apple silicon, into target/macos. Zig is the C compiler and the linker, so this
# needs neither a Mac nor Apple's SDK.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

fail() { echo "macos: $*" >&2 && exit 1; }

platform=aarch64-apple-darwin tools=$PWD/target/macos-tools work=target/macos-build
[ -d "$(qualification/cargo.sh sysroot)/lib/rustlib/$platform" ] ||
  fail "Rust's standard library for macOS is missing. Run 'rustup target add $platform' in this directory."
[ -x "$tools/bin/pip" ] || python3 -m venv "$tools" || fail "cannot install Zig without Python. Run 'apt install python3-venv'."
"$tools/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: ziglang==0.17.1 cargo-zigbuild==0.24.1

# Messages of panics name source files, and must not reveal the builder's home directory.
PATH=$tools/bin:$PATH RUSTFLAGS="--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo" \
  qualification/cargo.sh zigbuild --locked --release --target $platform --target-dir $work -p luciactl

name=luciactl_$(debian/version.sh)_macos_arm64
rm -rf target/macos "${work:?}/$name" && mkdir target/macos
install -D -t "$work/$name" $work/$platform/release/luciactl
install -m 0644 -t "$work/$name" debian/copyright LICENSE-APACHE LICENSE-MIT
tar -C $work --sort=name --owner=0 --group=0 --numeric-owner --mtime="$(sed -n '/^ -- /{s/.*>  //p;q}' debian/changelog)" \
  -czf "target/macos/$name.tar.gz" "$name"
echo "macos: target/macos/$name.tar.gz"
