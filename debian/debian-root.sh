# shellcheck shell=bash
# Sourced: Debian root file systems, made by mmdebstrap.

# debian_mirror [LABEL]: the mirror this machine already uses for Debian, or nothing, in which case mmdebstrap uses its default.
# shellcheck disable=SC2120  # most callers want the default label
debian_mirror() {
  command -v apt-get >/dev/null || return 0
  # shellcheck disable=SC2016  # apt-get expands these
  apt-get indextargets --format '$(LABEL) $(REPO_URI)' 2>/dev/null | awk -v label="${1:-Debian}" '$1 == label && $2 ~ /^https?:/ {print $2; exit}' || true
}

# tool_root DIR SUITE PACKAGES [OPTION...]: makes DIR unless it was made from the same arguments. Options go to mmdebstrap.
tool_root() {
  [ -d "$1" ] && [ "$(cat "$1.recipe" 2>/dev/null)" = "${*:2}" ] && return 0
  echo "Creating a Debian $2 root in $1 (about a minute, first time only)"
  rm -rf --one-file-system "$1" "$1.recipe"
  # shellcheck disable=SC2046  # an empty mirror is no argument
  if ! mmdebstrap --variant=apt --mode=root --format=directory --include="$3" "${@:4}" "$2" "$1" $(debian_mirror) >"$1.log" 2>&1; then
    echo "mmdebstrap failed; see $1.log. It must reach a Debian mirror, and be allowed to mount and chroot." >&2
    return 1
  fi
  echo "${*:2}" >"$1.recipe"
}

# image_base DIR: the libraries that the controller's package depends on, and no shell. status.d lists them for vulnerability scanners.
image_base() {
  # shellcheck disable=SC2016  # the hook's shell expands these
  tool_root "$1" trixie libc6,libgcc-s1 --variant=extract \
    --extract-hook='mkdir -p "$1/var/lib/dpkg/status.d" && for deb in "$1"/var/cache/apt/archives/*.deb; do
      dpkg-deb --field "$deb" >"$1/var/lib/dpkg/status.d/$(dpkg-deb --field "$deb" Package)"; done' \
    --extract-hook='for dir in lib lib64; do [ -e "$1/$dir" ] || [ ! -d "$1/usr/$dir" ] || ln -s "usr/$dir" "$1/$dir"; done'
}

# in_root ROOT DIR RUST COMMAND...: runs COMMAND in ROOT without network or environment, with DIR at /build and the toolchain
# RUST (or '') at /opt/rust. No path of this machine can reach the result, and the mounts end with the command.
in_root() {
  # shellcheck disable=SC2016  # the inner shell expands these
  unshare --mount --net --pid --kill-child sh -ec '
    root=$1
    mkdir -p "$root/build" "$root/opt/rust"
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
    mount --bind "$2" "$root/build"
    [ -z "$3" ] || mount --bind -o ro "$3" "$root/opt/rust"
    shift 3
    chroot "$root" env -i -C /build PATH=/opt/rust/bin:/usr/sbin:/usr/bin HOME=/build LC_ALL=C.UTF-8 "$@"' sh "$@"
}
