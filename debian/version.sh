#!/usr/bin/env bash
# Prints the version, after checking that Cargo.toml, debian/changelog and TAG agree.
# Usage: debian/version.sh [TAG]
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { echo "version: $*" >&2 && exit 1; }

cargo=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"$/\1/p' Cargo.toml)
debian=$(sed -n '1s/^[^ ]* (\(.*\)) .*/\1/p' debian/changelog)
[[ $cargo =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]] || fail "Cargo.toml has the version '$cargo'. A release needs three numbers, such as 1.2.3."
[ "$cargo" = "$debian" ] || fail "Cargo.toml has $cargo, but debian/changelog has $debian. Make them agree."
[ $# = 0 ] || [ "$1" = "v$cargo" ] || fail "the tag is '$1', but the source has version $cargo. Use the tag v$cargo, or change the version."
echo "$cargo"
