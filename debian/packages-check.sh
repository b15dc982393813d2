#!/usr/bin/env bash
# make check-packages: the checks of target/packages that are too slow for `make test-system`. Arguments pick some of them.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=debian/debian-root.sh
. debian/debian-root.sh

fail() { echo "check-packages: $*" >&2 && exit 1; }

work=$PWD/target/packages-check
[ "$(id -u)" = 0 ] || fail "this needs root. Run 'sudo make check-packages'."
[ -e target/packages/InRelease ] || fail "there are no packages. Run 'make packages' first."
unset LUCIA_VOLATILE_NODES # the power cuts here do lose what was not synced
mkdir -p "$work" && work=$(mktemp -d "$work/XXXXXX")

# The slow tests, with the packages' own programs posing as a newer version.
on_nodes() {
  local deb
  if ! [ -d "$work/newer" ]; then
    for deb in target/packages/*_amd64.deb; do dpkg-deb -x "$deb" "$work"; done
    mv "$work/usr/lib/lucia/package/lucia-node-agent" "$work/usr/bin"
    debian/packages.sh from "$work/usr/bin" "$work/newer" 999.0.0 >/dev/null
  fi
  # Private mounts and one test at a time: no other node may hold on to the disk whose power is cut.
  PRESENT_PACKAGES=$PWD/target/packages NEWER_PACKAGES=$work/newer unshare --mount tests/run-tests.sh opt_in "$1"
}

mapfile -t architectures < <(sed -n 's/^Architecture: //p' target/packages/Packages | sort -u)
if [ $# = 0 ]; then
  set -- size copyright lintian
  [[ ${architectures[*]} != *arm64* ]] || set -- "$@" arm64
  [[ ${architectures[*]} != *amd64* ]] || set -- "$@" lifecycle power
  set -- "$@" rebuild
fi
for check; do
  case $check in
    size)
      wc -c target/packages/*.deb
      [ -z "$(find target/packages -name 'lucia-node-agent_*.deb' -size +3000000c)" ] || fail "the agent's package is over 3 MB"
      for deb in target/packages/lucia-node-agent_*.deb; do
        bytes=$(dpkg-deb --fsys-tarfile "$deb" | tar -xO ./usr/lib/lucia/package/lucia-node-agent | wc -c)
        echo "$bytes the agent in $deb"
        [ "$bytes" -le 7500000 ] || fail 'the agent is over 7.5 MB'
      done
      ;;
    copyright)
      debian/copyright.sh | diff debian/copyright - || fail 'run debian/copyright.sh >debian/copyright'
      ;;
    lintian)
      for suite in bookworm trixie; do
        tool_root target/lintian-$suite $suite lintian
        in_root target/lintian-$suite target/packages '' sh -c 'lintian --allow-root --fail-on error,warning ./*.changes'
      done
      ;;
    arm64) debian/arm64-check.sh "$work/arm64" ;;
    lifecycle) on_nodes 'packages::opt_in::[^:]*$' ;;
    power) on_nodes packages::opt_in::power:: ;;
    rebuild)
      # Another path, time, umask and time zone, with a build root of its own and nothing cached.
      mkdir "$work/elsewhere"
      (umask 027 && tar -c --exclude=target --exclude=.git . | tar -x --touch --no-same-permissions -C "$work/elsewhere")
      (umask 027 && TZ=Pacific/Auckland "$work/elsewhere/debian/packages.sh" release "${architectures[@]}")
      (cd target/packages && sha256sum ./*.deb ./*.tar Packages) | (cd "$work/elsewhere/target/packages" && sha256sum --check)
      ;;
    *) fail "unknown check $check" ;;
  esac
  echo "check-packages: $check passed"
done
rm -rf --one-file-system "$work" # kept after a failure, for inspection
