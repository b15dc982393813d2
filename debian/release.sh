#!/usr/bin/env bash
# make release: collects the files of a release in one directory, which is also its apt repository, and signs them.
# It compiles nothing and runs nothing that was built, so it is the only step that needs the key.
# Usage: debian/release.sh PACKAGES IMAGE MACOS OUT, with these in the environment:
#   URL          where OUT will be served
#   KEY          the fingerprint of a key in the caller's GnuPG keyring, or else
#   SIGNING_KEY  the text of a secret key without a passphrase
#   ARCH         the architectures [default: amd64 arm64]
set +x -euo pipefail
secret=${SIGNING_KEY:-}
unset SIGNING_KEY
cd "$(dirname "$0")/.."
umask 022
export LC_ALL=C
# shellcheck source=debian/repository.sh
. debian/repository.sh

fail() { echo "release: $*" >&2 && exit 1; }

# The address becomes part of a script that root runs.
[[ ${URL:-} =~ ^https?://[A-Za-z0-9][A-Za-z0-9._:/-]*$ ]] ||
  fail "URL must be the address where the release will be served: http:// or https://, then letters, digits and . _ : / -"
[ -n "${KEY:-}$secret" ] || fail "there is no signing key. Set KEY to the fingerprint of a key in your GnuPG keyring, or SIGNING_KEY to an exported secret key."
version=$(debian/version.sh) out=$4 new=$4.new
private=$(mktemp -d)
trap 'rm -rf "$private" "$new"' EXIT
key_file=$private/key.asc
printf '%s\n' "$secret" >"$key_file"
rm -rf "$new" && mkdir "$new"

# Only expected names and no links: the build must not choose what else is signed and published.
require() { if [ -L "$1" ] || ! [ -f "$1" ]; then fail "$1 is missing or is not a regular file. Run '$2' first."; fi; }
take() { require "$@" && install -m 0644 -t "$new" "$1"; }
mapfile -t packages < <(sed -n 's/^Package: //p' debian/control)
for arch in ${ARCH:-amd64 arm64}; do
  for package in "${packages[@]}"; do take "$1/${package}_${version}_$arch.deb" 'make packages ARCH="amd64 arm64"'; done
  take "$1/lucia-node-agent_${version}_$arch.tar" 'make packages ARCH="amd64 arm64"'
done
take "$3/luciactl_${version}_macos_arm64.tar.gz" 'make macos'
require "$2" 'make image'
gzip -n <"$2" >"$new/lucia-controller-image_${version}_amd64.tar.gz"

sign_repository "$new" "${URL%/}"
public_key >"$new/lucia-nodes.asc"
sums=$(cd "$new" && sha256sum -- *)
echo "$sums" >"$new/SHA256SUMS"
signer --digest-algo SHA512 --armor --detach-sign <"$new/SHA256SUMS" >"$new/SHA256SUMS.asc"
rm -rf "$out" && mv "$new" "$out"
echo "release: $version is in $out. Serve it at $URL."
