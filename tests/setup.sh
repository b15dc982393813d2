#!/usr/bin/env bash
# make setup: installs the Debian packages that the build, tests and demo need, and creates the test nodes' file system.
# Safe to repeat. A missing build requirement is an error. Anything needed only for container nodes is reported and left
# out, and those tests count as skipped. `setup.sh demo` also fails early if the demo cannot run, and
# `setup.sh demo once` if there is no headless browser.
set -euo pipefail
cd "$(dirname "$0")/.."
goal=${1:-}
once=${2:-}

say() { printf 'setup: %s\n' "$*"; }

# Columns: the command or file to look for, its Debian package, its purpose.
NEEDED='
gcc gcc build
make make build
ip iproute2 nodes
nsenter util-linux nodes
unshare util-linux nodes
systemd-analyze systemd units
shellcheck shellcheck units
rsync rsync units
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
/usr/include/stdio.h libc6-dev build
/usr/sbin/slapd slapd directory
ldapsearch ldap-utils directory
ssh openssh-client directory
openssl openssl directory
chromium chromium page
chromedriver chromium-driver page
certutil libnss3-tools page
/usr/lib/python3/dist-packages/cryptography python3-cryptography client
dig bind9-dnsutils peers
/usr/sbin/haproxy haproxy balancer
/usr/lib/postgresql postgresql database
ip iproute2 database
patroni patroni soak
etcd etcd-server soak
/usr/lib/python3/dist-packages/etcd python3-etcd soak
'

# The recipe of the node's file system. After any change, the next `make setup` rebuilds it.
# sssd comes as Debian installs it: without a configuration it does not start and nothing is degraded.
PACKAGES=systemd,systemd-sysv,dbus,iproute2,procps,less,netbase,iputils-ping,libnss-myhostname,sssd-ldap,libnss-sss,libpam-sss,openssh-server,genisoimage,mtools,jq,openssl
recipe() {
  printf '%s\n' 2 "$SUITE" "$PACKAGES"
}

there() {
  case $1 in
    /*) [ -e "$1" ] ;;
    *) command -v "$1" >/dev/null ;;
  esac
}

as_root() { [ "$(id -u)" = 0 ]; }

# shellcheck source=tests/without-daemons.sh
. tests/without-daemons.sh
# Debian runs this before it starts a daemon.
SAID_NO=/usr/sbin/policy-rc.d

# slapd for the worker's tests and the demo, and the SSH client for the demo. Each starts its own unprivileged slapd, on
# loopback or in its own network. Only the binary is wanted, so keep Debian from starting the service now or at boot.
directory() {
  local packages
  mapfile -t packages < <(missing_for directory)
  [ ${#packages[@]} -gt 0 ] || return 0
  without_daemons "$SAID_NO" install_packages "${packages[@]}" || return 1
  if command -v update-rc.d >/dev/null; then update-rc.d slapd disable >>target/setup.log 2>&1 || true; fi
}

# HAProxy for the test of the PROXY protocol, which starts its own. As with slapd, only the binary is wanted.
balancer() {
  [ -n "$(missing_for balancer)" ] || return 0
  without_daemons "$SAID_NO" install_packages haproxy || return 1
  if command -v update-rc.d >/dev/null; then update-rc.d haproxy disable >>target/setup.log 2>&1 || true; fi
}

# PostgreSQL for the tests of failover, and Patroni for those of `make soak`. They start their own servers.
database() {
  local packages service
  mapfile -t packages < <(missing_for database && missing_for "$goal")
  [ ${#packages[@]} -gt 0 ] || return 0
  without_daemons "$SAID_NO" install_packages "${packages[@]}" || return 1
  for service in "${packages[@]}"; do update-rc.d "${service%-server}" disable >>target/setup.log 2>&1 || true; done
}

# A headless browser for the page's tests and the demo, and certutil, which imports the demo's root into it.
page() {
  local packages
  mapfile -t packages < <(missing_for page)
  [ ${#packages[@]} -gt 0 ] || return 0
  install_packages "${packages[@]}"
}

# For the independent client in tests/client.
client() {
  [ -z "$(missing_for client)" ] || install_packages python3-cryptography
}

# Installs packages, refreshing the lists if the first attempt fails. For a package with a daemon, use without_daemons.
install_packages() {
  [ -n "$*" ] || return 0
  if ! as_root; then
    say "missing: $*"
    say "fix: run 'sudo make setup', or as root: apt-get install $*"
    return 1
  fi
  if ! command -v apt-get >/dev/null; then
    say "missing: $*"
    say "fix: this machine has no apt-get; install the packages above with its package manager, or use a Debian machine"
    return 1
  fi
  local try='apt-get install -y -q --no-install-recommends'
  export DEBIAN_FRONTEND=noninteractive
  $try "$@" >target/setup.log 2>&1 && { say "installed $*"; return 0; }
  apt-get update -q >>target/setup.log 2>&1 || true
  $try "$@" >>target/setup.log 2>&1 && { say "installed $*"; return 0; }
  say "could not install $* (see target/setup.log)"
  return 1
}

missing_for() {
  local command package purpose
  while read -r command package purpose; do
    # "if" rather than "&&": a false last line would fail the loop and trigger errexit.
    if [ "$purpose" = "$1" ] && ! there "$command"; then printf '%s\n' "$package"; fi
  done <<<"$NEEDED" | sort -u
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
    say "node file system is up to date ($root)"
    return 0
  fi
  if ! as_root; then
    say 'creating the node file system needs root'
    say "fix: run 'sudo make setup'"
    return 1
  fi
  command -v mmdebstrap >/dev/null || return 1
  say "creating the node file system: Debian $SUITE in $root (about a minute, first time only)"
  start=$SECONDS
  : >target/setup.log
  if ! { mirror=$(debian_mirror) && bootstrap "$root.new" "$mirror"; } && ! bootstrap "$root.new" ''; then
    rm -rf --one-file-system "$root.new"
    say 'mmdebstrap failed (see target/setup.log)'
    say 'fix: check that this machine can reach a Debian mirror and may mount and chroot, then run make setup again'
    return 1
  fi
  rm -f "$root.recipe"
  rm -rf --one-file-system "$root"
  mv "$root.new" "$root"
  printf '%s\n' "$want" >"$root.recipe"
  say "created it in $((SECONDS - start)) s, $(du -sm "$root" | cut -f1) MB"
}

# unpack_tool PACKAGE unpacks a server into target/tools. It is not installed, so no service starts.
unpack_tool() {
  [ -x "target/tools/usr/bin/$1" ] && return 0
  command -v apt-get >/dev/null && command -v dpkg-deb >/dev/null || return 1
  local dir=target/tools.new
  rm -rf $dir && mkdir -p $dir/deb
  if ! (cd $dir/deb && apt-get download -q "$1" >>../../setup.log 2>&1); then
    rm -rf $dir
    return 1
  fi
  dpkg-deb -x $dir/deb/*.deb target/tools || return 1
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
    qualification/cargo.sh install --locked --force --root target/tools "$name@$version" >>target/setup.log 2>&1 || return 1
  fi
  say "installed $name $version in target/tools/bin"
}

# A suite's Docker engine and a tiny image's content, which tests start inside a node. Unpacked, so nothing runs on this machine.
docker_engine() { tool_root "target/docker-$1" "$1" "$2,busybox-static" --variant=extract; }
stack_engine() { docker_engine trixie docker.io,docker-cli,docker-compose,docker-registry; }

# These only answer tests, and compile faster without inlining and debug information.
GO_OPTIONS=(-gcflags='all=-l -dwarf=false' -ldflags=-w)
# Leaves out key stores and databases of step-ca that no test uses. The tags for AWS and Google do not compile.
GO_OPTIONS+=(-tags 'noazurekms,notpmkms,nobadger,nobbolt,nomysql,nopgx')
# By default, the compiler spends a fifth of its time collecting garbage.
export GOGC=400

# go_tool NAME PACKAGE VERSION builds a server that Debian has no package of into target/tools, if Go is installed.
go_tool() {
  local name=$1 package=$2 version=$3
  [ "$(cat "target/tools/$name.version" 2>/dev/null)" = "$version" ] && [ -x "target/tools/$name" ] && return 0
  command -v go >/dev/null || return 1
  say "building $name $version (a few minutes, first time only)"
  mkdir -p target/tools
  GOBIN="$PWD/target/tools" GOFLAGS=-mod=mod CGO_ENABLED=0 go install "${GO_OPTIONS[@]}" "$package@$version" >>target/setup.log 2>&1 || return 1
  printf '%s\n' "$version" >"target/tools/$name.version"
  callers target/tools
  say "built $name in target/tools; it was not started"
}

# Builds tests/choria, whose go.sum pins every module.
choria_peer() {
  local want
  want=$(cat tests/choria/* | cksum)
  [ "$(cat target/tools/choria-peer.version 2>/dev/null)" = "$want" ] && [ -x target/tools/choria-peer ] && return 0
  command -v go >/dev/null || return 1
  mkdir -p target/tools
  CGO_ENABLED=0 go -C tests/choria build "${GO_OPTIONS[@]}" -buildvcs=false -o "$PWD/target/tools/choria-peer" . >>target/setup.log 2>&1 || return 1
  printf '%s\n' "$want" >target/tools/choria-peer.version
  callers target/tools
}

# python_tools NAME makes the virtual environment target/NAME from tests/NAME.txt, where every package is pinned by hash.
# The recipe is written last, so an incomplete environment is rebuilt.
python_tools() {
  local want dir=target/$1
  want=$(cksum <"tests/$1.txt")
  [ "$(cat "$dir/recipe" 2>/dev/null)" = "$want" ] && [ -x "$dir/bin/python" ] && return 0
  if ! python3 -c 'import ensurepip, venv' 2>/dev/null; then
    install_packages python3 python3-venv || return 1
  fi
  say "installing Python packages in $dir (under a minute, first time only)"
  rm -rf --one-file-system "$dir"
  if ! { python3 -m venv "$dir" && timeout 600 "$dir/bin/pip" install -q --disable-pip-version-check --only-binary :all: \
    --require-hashes -r "tests/$1.txt"; } >>target/setup.log 2>&1; then
    rm -rf --one-file-system "$dir"
    return 1
  fi
  printf '%s\n' "$want" >"$dir/recipe"
  callers "$dir"
}

# The connector's peers, except AdGuard Home. ntfy is unpacked, so that no service starts.
peers() {
  { [ -z "$(missing_for peers)" ] || install_packages bind9-dnsutils; } && python_tools peers && as_root &&
    tool_root target/ntfy trixie ntfy --variant=extract
}

needs_peers() { [ "$goal" != demo ] || [ "${SHOW:-}" = alerts ]; }

# axe-core tests the page's accessibility. npm installs the version pinned in tests/browser/axe. It is never shipped.
axe() {
  local from=tests/browser/axe dir=target/axe
  cmp -s $from/package-lock.json $dir/recipe && [ -f $dir/node_modules/axe-core/axe.min.js ] && return 0
  command -v npm >/dev/null || return 1
  rm -rf --one-file-system $dir && mkdir -p $dir && cp $from/package.json $from/package-lock.json $dir/
  if ! (cd $dir && timeout 300 npm ci --no-audit --no-fund --ignore-scripts) >>target/setup.log 2>&1; then
    rm -rf --one-file-system $dir
    return 1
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

if [ "$goal" = demo ] && ! as_root; then
  say 'the demo needs root: it creates namespaces and mounts for a real node'
  say "fix: run 'sudo make demo', or the same command as root"
  exit 1
fi
mkdir -p target
callers target
if ! [ -w target ]; then
  say "$(id -un) cannot write to target/: it belongs to another user"
  say "fix: run 'sudo make setup', or take ownership: sudo chown -R $(id -un) target"
  exit 1
fi
# Lock the directory itself: a lock file would belong to the first user who ran this.
exec 9<target
flock 9 # two makes at once: the second finds everything done
no_leftover "$SAID_NO"

mapfile -t packages < <(missing_for build)
if [ ${#packages[@]} -gt 0 ]; then
  install_packages "${packages[@]}"
fi

nodes=yes
mapfile -t packages < <({ missing_for nodes; missing_for units; } | sort -u)
# Where the host itself runs systemd, nodes are started by its systemd-nspawn.
if [ -d /run/systemd/system ] && ! there systemd-nspawn; then
  packages+=(systemd-container)
fi
if [ ${#packages[@]} -gt 0 ]; then
  install_packages "${packages[@]}" || nodes=no
fi
unpack_tool prometheus-node-exporter || say 'prometheus-node-exporter is unavailable: make bench skips the comparison with it'
if [ "$goal" != demo ]; then
  cargo_tool cargo-nextest 0.9.132 || { say 'make test needs cargo-nextest (see target/setup.log); make quick does not' && exit 1; }
  cargo_tool cargo-deny 0.19.0 || say 'cargo-deny is unavailable (see target/setup.log): make lint will not run'
fi
if [ "$goal" = interop ]; then
  there xorriso || install_packages xorriso
  go_tool grpcurl github.com/fullstorydev/grpcurl/cmd/grpcurl v1.9.3 || { say 'make interop needs Go, to build grpcurl' && exit 1; }
  exit 0
fi
# These compile while the rest downloads and unpacks.
[ "$goal" = demo ] || go_tool step-ca github.com/smallstep/certificates/cmd/step-ca v0.30.2 ||
  say 'step-ca is unavailable (it needs Go and its module): tests of it are skipped' &
[ "$goal" = demo ] || choria_peer ||
  say "Choria's library is unavailable (it needs Go and its module): tests against it are skipped" &
! needs_peers || go_tool AdGuardHome github.com/AdguardTeam/AdGuardHome v0.107.71 ||
  say 'AdGuard Home is unavailable (it needs Go and its module): tests of DNS records are skipped' &
node_root trixie target/node-root || nodes=no
node_root bookworm target/node-root-bookworm || nodes=no
if [ "$goal" != demo ] || [ "${SHOW:-}" = join-token ]; then
  PACKAGES=$PACKAGES,cloud-init node_root trixie target/node-root-cloud-init || nodes=no
fi
directory=yes
directory || directory=no
# Only a test calls it: a demo does not wait for it.
[ "$goal" = demo ] || python_tools schemathesis || say 'schemathesis is unavailable (it needs python3-venv and PyPI): its test of the API is skipped'
[ "$goal" = demo ] || axe || say 'axe-core is unavailable (it needs npm and its registry): its test of the page is skipped'
[ "$goal" = demo ] || ! as_root ||
  { docker_engine bookworm docker.io && stack_engine && image_base target/image-base; } ||
  say 'cannot download Docker: tests of containers are skipped'
[ "$goal" != demo ] || [ "${SHOW:-}" != stacks ] || stack_engine || say 'cannot download Docker: the scene will fail'
[ "$goal" = demo ] || unpack_tool caddy || say 'cannot download Caddy: the test behind a reverse proxy is skipped'
[ "$goal" = demo ] || ! as_root || tool_root target/integrations trixie ansible-core,prometheus,pssh --variant=extract ||
  say 'cannot download Ansible, Prometheus and parallel-ssh: their tests are skipped'
[ "$goal" = demo ] || client || say 'cannot install python3-cryptography: the test of the independent client is skipped'
[ "$goal" = demo ] || balancer || say 'cannot install haproxy: the test behind a real load balancer is skipped'
{ [ "$goal" = demo ] && [ "${SHOW:-}" != failover ]; } || database || say 'cannot install PostgreSQL: the tests of failover are skipped'
! needs_peers || peers || say "cannot install ntfy, dig or the Python packages in tests/peers.txt: tests of the connector's peers are skipped"
page=yes
page || page=no
callers target/setup.log 2>/dev/null || true
wait
if ! qualification/cargo.sh --version >/dev/null 2>&1; then
  say "missing: cargo, or the toolchain that rust-toolchain.toml names, for $(id -un)"
  say 'fix: install Rust with rustup, check that cargo --version works here, then run the same command again'
  exit 1
fi
if [ $directory = no ]; then
  say 'slapd, ldap-utils, openssh-client or openssl is unavailable: tests of the directory are skipped and make demo will not run'
fi
if [ $page = no ]; then
  say 'chromium, chromium-driver or libnss3-tools is unavailable: tests of the page in a browser are skipped and make demo ONCE=1 will not run'
fi
if [ $nodes$directory != yesyes ] && [ "$goal" = demo ]; then
  say 'the demo needs the above'
  exit 1
fi
if [ "$page$goal$once" = nodemoonce ]; then
  say 'make demo ONCE=1 needs the above; make demo without ONCE=1 does not'
  exit 1
fi
if [ $nodes = no ]; then
  say 'ready to build and test; without the above there are no container nodes: their tests are skipped and make demo will not run'
else
  say 'ready'
fi
