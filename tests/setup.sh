#!/usr/bin/env bash
# Usage: setup.sh [lint | demo [once] | soak | interop]. Installs what that command needs, or with no argument what
# `make test-system` needs. Safe to repeat. It stops at the first thing that it cannot provide, with one message.
set -euo pipefail
cd "$(dirname "$0")/.."
goal=${1:-system}

say() { printf 'setup: %s\n' "$*"; }
fail() { say "$*" >&2 && exit 1; }

# Columns: the command or file to look for, its Debian package, and the part that needs it.
NEEDED='
gcc gcc build
/usr/include/stdio.h libc6-dev build
shellcheck shellcheck lint
ip iproute2 nodes
nsenter util-linux nodes
mmdebstrap mmdebstrap nodes
dh debhelper nodes
apt-ftparchive apt-utils nodes
gpg gpg nodes
gpg-agent gpg-agent nodes
jq jq nodes
age age nodes
isoinfo genisoimage nodes
mtype mtools nodes
curl curl nodes
strace strace nodes
/usr/bin/time time nodes
/usr/share/keyrings/debian-archive-keyring.gpg debian-archive-keyring nodes
/usr/sbin/slapd slapd nodes
ldapsearch ldap-utils nodes
ssh openssh-client nodes
openssl openssl nodes
chromium chromium page
chromedriver chromium-driver page
certutil libnss3-tools page
dig bind9-dnsutils alerts
/usr/lib/postgresql postgresql failover
systemd-analyze systemd tests
rsync rsync tests
npm npm tests
/usr/lib/python3/dist-packages/cryptography python3-cryptography tests
/usr/sbin/haproxy haproxy tests
dpipe vdeplug tests
wirefilter vde-wirefilter tests
patroni patroni soak
etcd etcd-server soak
/usr/lib/python3/dist-packages/etcd python3-etcd soak
xorriso xorriso interop
'

case $goal in
  lint) parts='build lint' ;;
  demo) parts="build nodes ${SHOW:-} ${2:+page}" ;;
  system | soak | interop) parts="build nodes page alerts failover join-token stacks tests $goal" ;;
  *) fail 'usage: setup.sh [lint | demo [once] | soak | interop]' ;;
esac
needs() { [[ " $parts " == *" $1 "* ]]; }

# The recipe of the node's file system. After any change, the next `make setup` rebuilds it.
# sssd comes as Debian installs it: without a configuration it does not start and nothing is degraded.
PACKAGES=systemd,systemd-sysv,dbus,iproute2,procps,less,netbase,iputils-ping,libnss-myhostname,sssd-ldap,libnss-sss,libpam-sss,openssh-server,sudo,genisoimage,mtools,jq,openssl,age
recipe() {
  printf '%s\n' 2 "$SUITE" "$PACKAGES"
}

as_root() { [ "$(id -u)" = 0 ]; }

# shellcheck source=tests/without-daemons.sh
. tests/without-daemons.sh
# Debian runs this before it starts a daemon.
SAID_NO=/usr/sbin/policy-rc.d

missing_packages() {
  local command package part
  while read -r command package part; do
    # "if" rather than "&&": a false last line would fail the loop and trigger errexit.
    if needs "${part:-none}" && ! [ -e "$command" ] && ! command -v "$command" >/dev/null; then echo "$package"; fi
  done <<<"$NEEDED"
  # Where the host itself runs systemd, nodes are started by its systemd-nspawn.
  if needs nodes && [ -d /run/systemd/system ] && ! command -v systemd-nspawn >/dev/null; then echo systemd-container; fi
  if needs alerts && ! python3 -c 'import ensurepip, venv' 2>/dev/null; then echo python3-venv; fi
}

# Refreshes the lists if the first attempt fails.
apt_install() {
  local install=(env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@")
  "${install[@]}" || { apt-get update -q; "${install[@]}"; }
}

# Tests start their own servers, so none that is installed here starts now or at boot.
install_packages() {
  local package
  [ $# -gt 0 ] || return 0
  if ! as_root || ! command -v apt-get >/dev/null; then fail "Debian packages are missing. Install them as root: apt-get install $*"; fi
  without_daemons "$SAID_NO" apt_install "$@" >>target/setup.log 2>&1 || fail "cannot install $*; see target/setup.log"
  for package; do
    case $package in
      slapd | haproxy | postgresql | patroni | etcd-server) update-rc.d "${package%-server}" disable >>target/setup.log 2>&1 || true ;;
    esac
  done
  say "installed $*"
}

# shellcheck source=debian/debian-root.sh
. debian/debian-root.sh

bootstrap() {
  local out=$1 mirror=$2
  rm -rf --one-file-system "$out"
  # shellcheck disable=SC2016,SC2086  # $1 is mmdebstrap's; an empty mirror is no argument
  mmdebstrap --variant=minbase --mode=root --format=directory --include="$PACKAGES" \
    --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/doc/*' \
    --dpkgopt='path-exclude=/usr/share/locale/*' --dpkgopt='path-include=/usr/share/doc/*/copyright' \
    --aptopt='Apt::Install-Recommends "false"' \
    --customize-hook='echo lucia-node >"$1/etc/hostname"' \
    --customize-hook='chroot "$1" passwd -q -d root' \
    --customize-hook='chroot "$1" pam-auth-update --enable mkhomedir' \
    --customize-hook='chroot "$1" systemctl -q mask systemd-udevd.service systemd-udev-trigger.service getty.target console-getty.service' \
    "$SUITE" "$out" $mirror >>target/setup.log 2>&1
}

# node_root SUITE DIR makes DIR once: an extracted Debian that nodes use as the lower layer of an overlay, never written to.
node_root() {
  local SUITE=$1 root=$2 want start
  want=$(recipe | cksum)
  if [ -d "$root" ] && [ "$(cat "$root.recipe" 2>/dev/null)" = "$want" ]; then
    return 0
  fi
  say "creating the node file system: Debian $SUITE in $root (about a minute, first time only)"
  start=$SECONDS
  if ! { mirror=$(debian_mirror) && bootstrap "$root.new" "$mirror"; } && ! bootstrap "$root.new" ''; then
    rm -rf --one-file-system "$root.new"
    fail 'mmdebstrap failed; see target/setup.log. It must reach a Debian mirror, and be allowed to mount and chroot.'
  fi
  rm -f "$root.recipe"
  rm -rf --one-file-system "$root"
  mv "$root.new" "$root"
  printf '%s\n' "$want" >"$root.recipe"
  say "created it in $((SECONDS - start)) s, $(du -sm "$root" | cut -f1) MB"
}

# unpack_tool PACKAGE [FILE] unpacks a server or library into target/tools. It is not installed, so no service starts.
unpack_tool() {
  [ -e "target/tools/usr/${2:-bin/$1}" ] && return 0
  local dir=target/tools.new
  rm -rf $dir && mkdir -p $dir/deb
  (cd $dir/deb && apt-get download -q "$1" >>../../setup.log 2>&1) || fail "cannot download $1; see target/setup.log"
  dpkg-deb -x $dir/deb/*.deb target/tools
  rm -rf $dir
  say "unpacked $1 in target/tools; it was not started"
}

# cargo_tool NAME VERSION installs a cargo subcommand in target/tools/bin. conda-forge's build takes seconds; compiling takes minutes.
cargo_tool() {
  local name=$1 version=$2 program=target/tools/bin/$1 prefix=target/tools/conda/$1
  is_installed() { [[ "$("$program" --version 2>/dev/null | sed -n 1p) " == "$name $version "* ]]; }
  is_installed && return 0
  rm -rf "$program" "$prefix"
  mkdir -p target/tools/bin
  callers target/tools target/tools/bin
  if command -v micromamba >/dev/null &&
    micromamba create -y -q -p "$PWD/$prefix" -c conda-forge "$name==$version" >>target/setup.log 2>&1; then
    ln -s "../conda/$name/bin/$name" "$program"
  fi
  if ! is_installed; then
    say "building $name $version (several minutes, first time only)"
    rm -f "$program"
    qualification/cargo.sh install --locked --force --root target/tools "$name@$version" >>target/setup.log 2>&1 ||
      fail "cannot build $name; see target/setup.log"
  fi
  say "installed $name $version in target/tools/bin"
}

# A suite's Docker engine and a tiny image's content, which tests start inside a node. Unpacked, so nothing runs on this machine.
docker_engine() { tool_root "target/docker-$1" "$1" "$2,busybox-static" --variant=extract; }

# Stacks are tested with Debian's Compose and with this one.
newest_compose() {
  local prefix=target/tools/conda/docker-compose
  # This build calls its own version "dev".
  compgen -G "$prefix/conda-meta/docker-compose-$1-*.json" >/dev/null && return 0
  rm -rf "$prefix"
  micromamba create -y -q -p "$PWD/$prefix" -c conda-forge "docker-compose==$1" >>target/setup.log 2>&1 ||
    fail "cannot install Compose $1 from conda-forge, which needs micromamba; see target/setup.log"
  say "installed Compose $1 in $prefix"
}

# These only answer tests, and compile faster without inlining and debug information.
GO_OPTIONS=(-gcflags='all=-l -dwarf=false' -ldflags=-w)
# Leaves out key stores and databases of step-ca that no test uses. The tags for AWS and Google do not compile.
GO_OPTIONS+=(-tags 'noazurekms,notpmkms,nobadger,nobbolt,nomysql,nopgx')
# By default, the compiler spends a fifth of its time collecting garbage.
export GOGC=400

# go_tool NAME PACKAGE VERSION builds a server that Debian has no package of into target/tools.
go_tool() {
  local name=$1 package=$2 version=$3
  [ "$(cat "target/tools/$name.version" 2>/dev/null)" = "$version" ] && [ -x "target/tools/$name" ] && return 0
  say "building $name $version (a few minutes, first time only)"
  mkdir -p target/tools
  GOBIN="$PWD/target/tools" GOFLAGS=-mod=mod CGO_ENABLED=0 go install "${GO_OPTIONS[@]}" "$package@$version" >>target/setup.log 2>&1 ||
    fail "cannot build $name; see target/setup.log"
  printf '%s\n' "$version" >"target/tools/$name.version"
  callers target/tools
  say "built $name in target/tools; it was not started"
}

# Builds tests/choria, whose go.sum pins every module.
choria_peer() {
  local want
  want=$(cat tests/choria/* | cksum)
  [ "$(cat target/tools/choria-peer.version 2>/dev/null)" = "$want" ] && [ -x target/tools/choria-peer ] && return 0
  mkdir -p target/tools
  CGO_ENABLED=0 go -C tests/choria build "${GO_OPTIONS[@]}" -buildvcs=false -o "$PWD/target/tools/choria-peer" . >>target/setup.log 2>&1 ||
    fail 'cannot build tests/choria; see target/setup.log'
  printf '%s\n' "$want" >target/tools/choria-peer.version
  callers target/tools
}

# python_tools NAME makes the virtual environment target/NAME from tests/NAME.txt, where every package is pinned by hash.
# The recipe is written last, so an incomplete environment is rebuilt.
python_tools() {
  local want dir=target/$1
  want=$(cksum <"tests/$1.txt")
  [ "$(cat "$dir/recipe" 2>/dev/null)" = "$want" ] && [ -x "$dir/bin/python" ] && return 0
  say "installing Python packages in $dir (under a minute, first time only)"
  rm -rf --one-file-system "$dir"
  if ! { python3 -m venv "$dir" && timeout 600 "$dir/bin/pip" install -q --disable-pip-version-check --only-binary :all: \
    --require-hashes -r "tests/$1.txt"; } >>target/setup.log 2>&1; then
    fail "cannot install the Python packages of tests/$1.txt; see target/setup.log"
  fi
  printf '%s\n' "$want" >"$dir/recipe"
  callers "$dir"
}

# axe-core tests the page's accessibility. npm installs the version pinned in tests/browser/axe. It is never shipped.
axe() {
  local from=tests/browser/axe dir=target/axe
  cmp -s $from/package-lock.json $dir/recipe && [ -f $dir/node_modules/axe-core/axe.min.js ] && return 0
  rm -rf --one-file-system $dir && mkdir -p $dir && cp $from/package.json $from/package-lock.json $dir/
  if ! (cd $dir && timeout 300 npm ci --no-audit --no-fund --ignore-scripts) >>target/setup.log 2>&1; then
    fail 'cannot install axe-core; see target/setup.log'
  fi
  cp $from/package-lock.json $dir/recipe
  callers $dir
  say 'installed axe-core in target/axe'
}

# Under sudo, keep the build directory owned by the checkout's owner, so that their next build works.
callers() {
  if as_root && [ "${SUDO_UID:-0}" != 0 ] && [ "$(stat -c %u .)" = "$SUDO_UID" ]; then
    chown "$SUDO_UID:${SUDO_GID:-$SUDO_UID}" "$@"
  fi
}

! needs nodes || as_root || fail 'container nodes need root, for their namespaces and mounts. Run the same command with sudo.'
! needs alerts || command -v go >/dev/null || fail 'Go is missing, which builds some servers that tests talk to. Install Go 1.27 or later.'
qualification/cargo.sh --version >/dev/null 2>&1 ||
  fail "cargo, or the toolchain that rust-toolchain.toml names, is missing for $(id -un). Install Rust with rustup."
mkdir -p target
callers target
[ -w target ] || fail "target/ belongs to another user. Take it over: sudo chown -R $(id -un) target"
# Lock the directory itself: a lock file would belong to the first user who ran this.
exec 9<target
flock 9 # two makes at once: the second finds everything done
no_leftover "$SAID_NO"
rm -f target/setup.log && touch target/setup.log && callers target/setup.log

mapfile -t packages < <(missing_packages)
install_packages "${packages[@]}"
if needs lint; then cargo_tool cargo-deny 0.19.0; fi
needs nodes || exit 0

go_tools() {
  if needs alerts; then go_tool AdGuardHome github.com/AdguardTeam/AdGuardHome v0.107.71; fi
  if needs tests; then choria_peer; fi
  if needs soak; then go_tool step-ca github.com/smallstep/certificates/cmd/step-ca v0.30.2; fi
  if needs interop; then go_tool grpcurl github.com/fullstorydev/grpcurl/cmd/grpcurl v1.9.3; fi
}
# These compile while the rest downloads and unpacks.
go_tools &
# After a failure, it would keep the lock.
trap 'jobs -pr | xargs -r kill' EXIT
node_root trixie target/node-root
node_root bookworm target/node-root-bookworm
if needs join-token; then PACKAGES=$PACKAGES,cloud-init node_root trixie target/node-root-cloud-init; fi
if needs stacks; then docker_engine trixie docker.io,docker-cli,docker-compose,docker-registry; fi
if needs alerts; then
  python_tools peers
  tool_root target/ntfy trixie ntfy --variant=extract
  tool_root target/plugins bookworm monitoring-plugins-basic --variant=extract
fi
if needs tests; then
  docker_engine bookworm docker.io
  newest_compose 5.5.1
  tool_root target/integrations trixie ansible-core,prometheus,pssh --variant=extract
  unpack_tool caddy
  unpack_tool libfaketime share/doc/libfaketime
  unpack_tool prometheus-node-exporter
  axe
fi
if needs soak; then
  image_base target/image-base
  python_tools schemathesis
fi
wait $!
