#!/usr/bin/env bash
# make image: the controller's package on a base of libc alone, as an archive for `docker load`. Needs no Docker.
# Usage: debian/image.sh PACKAGES OUT [BASE]. Without BASE, a fresh one is downloaded.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
# shellcheck source=debian/debian-root.sh
. debian/debian-root.sh

fail() { echo "image: $*" >&2 && exit 1; }

out=$2 base=${3:-} arch=$(dpkg --print-architecture)
debs=("$1"/lucia-controller_*_"$arch".deb)
[ -e "${debs[0]}" ] || fail "$1 has no lucia-controller package for $arch. Run 'sudo make packages' first."
[ "$(id -u)" = 0 ] || fail "unpacking Debian needs root. Run 'sudo make image'."
for tool in mmdebstrap jq; do
  command -v $tool >/dev/null || fail "$tool is missing. Run 'apt install mmdebstrap jq'."
done
version=$(dpkg-deb --field "${debs[0]}" Version)
work=$out.build root=$out.build/root
rm -rf --one-file-system "$work" && mkdir -p "$work"

if [ -n "$base" ]; then cp -a "$base" "$root"; else image_base "$root"; fi
dpkg-deb --fsys-tarfile "${debs[0]}" | tar -x -C "$root" ./usr/bin ./usr/share/lucia ./usr/share/doc/lucia-controller/copyright
dpkg-deb --field "${debs[0]}" >"$root/var/lib/dpkg/status.d/lucia-controller"
# What mmdebstrap needed, or copied from this machine; and character sets that nothing loads.
rm -rf --one-file-system "${root:?}"/{dev,etc/{apt,hostname,resolv.conf},var/{cache,log,lib/apt},usr/lib/*/gconv}
mkdir -p "$root"/{etc/lucia,run/lucia,var/lib/lucia/controller}

built=$(date -u -r "$root/usr/bin/lucia-controller" +%FT%TZ)
tar -C "$root" --sort=name --numeric-owner --mtime="$built" -cf "$work/layer.tar" .
jq -n --arg arch "$arch" --arg built "$built" --arg version "$version" --arg layer "$(sha256sum <"$work/layer.tar" | cut -c-64)" '
  1000000000 as $s | {
    os: "linux", architecture: $arch, created: $built,
    rootfs: {type: "layers", diff_ids: ["sha256:\($layer)"]},
    config: {
      User: "65532:65532", Env: ["PATH=/usr/bin"], Entrypoint: ["lucia-controller"], Cmd: ["run"], StopSignal: "SIGTERM",
      Healthcheck: {
        Test: ["CMD", "lucia-controller", "health"],
        Interval: (30 * $s), Timeout: (10 * $s), StartPeriod: (60 * $s), StartInterval: (2 * $s), Retries: 3
      },
      Labels: {"org.opencontainers.image.title": "Lucia controller", "org.opencontainers.image.version": $version}
    }
  }' >"$work/config.json"
jq -n --arg tag "${version//[^A-Za-z0-9._-]/-}" \
  '[{Config: "config.json", Layers: ["layer.tar"], RepoTags: ["lucia-controller:\($tag)", "lucia-controller:latest"]}]' >"$work/manifest.json"
tar -C "$work" --numeric-owner --mtime="$built" -cf "$work/image.tar" manifest.json config.json layer.tar
mv "$work/image.tar" "$out"
rm -rf --one-file-system "$work"
echo "image: lucia-controller:$version, $(($(stat -c %s "$out") / 1000000)) MB. On the site's host: docker load -i $out"
