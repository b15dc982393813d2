#!/usr/bin/env bash
# make check-packages CHECKS=arm64: sets up a site and a node with the arm64 packages, under qemu-user.
# Only Lucia's programs and their libraries are arm64. The kernel, systemd and apt are this machine's architecture.
# Usage: debian/arm64-check.sh WORK
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
# shellcheck source=debian/debian-root.sh
. debian/debian-root.sh
# shellcheck source=debian/repository.sh
. debian/repository.sh

fail() { echo "check-packages: $*" >&2 && exit 1; }

work=$1 binfmt=/proc/sys/fs/binfmt_misc
qualification=${CARGO_TARGET_DIR:-target}/debug/lucia-qualification

prepare() {
  mkdir -p "$work"/{repository,upper,work,root}
  # Without the amd64 packages, which apt would prefer.
  cp target/packages/*_arm64.deb "$work/repository"
  key_file=$work/key.asc
  sign_repository "$work/repository"
  tool_root target/qemu-user bookworm qemu-user-static --variant=extract
  qualification/cargo.sh build --workspace --bin lucia-qualification --examples
}

# Covers the nodes' file system with one that can also run arm64 programs, in this mount namespace only.
add_arm64_to_nodes() {
  local root=$work/root
  mount -t overlay -o "lowerdir=$(realpath target/node-root),upperdir=$work/upper,workdir=$work/work" overlay "$root"
  cp --remove-destination /etc/resolv.conf "$root/etc"
  # shellcheck disable=SC2016  # the inner shell expands these
  unshare --mount sh -ec 'mount --rbind /dev "$1/dev"; chroot "$1" env DEBIAN_FRONTEND=noninteractive sh -ec "$2"' sh "$root" '
    dpkg --add-architecture arm64
    apt-get update -qq
    apt-get install -y -qq libc6:arm64 libgcc-s1:arm64 >/dev/null
    rm -rf /var/lib/apt/lists/* /etc/resolv.conf'
  # add-repository allows only the packages of the machine's own architecture.
  printf 'Package: lucia*:arm64\nPin: release o=Lucia Nodes\nPin-Priority: 500\n' >"$root/etc/apt/preferences.d/arm64"
  # The emulator runs code that it has just written. The rest of each sandbox stays.
  mkdir "$root/etc/systemd/system/lucia-.service.d"
  printf '[Service]\nMemoryDenyWriteExecute=no\n' >"$root/etc/systemd/system/lucia-.service.d/emulator.conf"
  for deb in "$work"/repository/*.deb; do dpkg-deb -x "$deb" "$work/programs"; done
  mount --bind "$root" target/node-root
}

# Since Linux 6.7 a user namespace can have its own binfmt_misc, so this machine's stays as it is.
register_emulator() {
  local magic='\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00'
  local mask='\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff'
  mkdir "$work/binfmt"
  mount -t binfmt_misc binfmt_misc "$work/binfmt" ||
    fail "a private binfmt_misc needs Linux 6.7. Run 'apt install qemu-user-static', which registers the emulator for this machine."
  printf '%s' ":qemu-aarch64:M::$magic:$mask:$PWD/target/qemu-user/usr/bin/qemu-aarch64-static:PF" >"$work/binfmt/register"
}

# Runs a stage of this script in a user namespace with this machine's own ids. unshare would need /etc/subuid for that.
in_user_namespace() {
  local child
  mkfifo "$work/unshared" "$work/mapped"
  # nsenter enters every namespace of a node, so even that of time must belong to the new one.
  # shellcheck disable=SC2016  # the inner shell expands these
  unshare --user --mount --time sh -ec 'echo >"$1/unshared"; read -r _ <"$1/mapped"; exec debian/arm64-check.sh "$@"' sh "$work" "$1" &
  child=$!
  read -r -t 60 _ <>"$work/unshared" || fail 'cannot create a user namespace'
  cat /proc/self/uid_map >/proc/$child/uid_map
  cat /proc/self/gid_map >/proc/$child/gid_map
  echo >"$work/mapped"
  wait $child
}

run_programs() {
  local program
  for program in lib/lucia/package/lucia-node-agent bin/lucia{ctl,-connector,-controller,-enrollment-worker,-node-contact,-node-provision}; do
    QEMU_LD_PREFIX=$work/root QEMU_SET_ENV=LD_BIND_NOW=1 "$work/programs/usr/$program" --version
  done
  "$qualification" quickstart --repository "$work/repository"
}

case ${2:-} in
  '')
    prepare
    unshare --mount debian/arm64-check.sh "$work" mounts
    ;;
  mounts)
    add_arm64_to_nodes
    if [ -e $binfmt/qemu-aarch64 ]; then run_programs; else in_user_namespace emulator; fi
    ;;
  emulator)
    register_emulator
    run_programs
    ;;
esac
