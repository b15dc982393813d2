#!/usr/bin/env bash
# Runs cargo, also under sudo: if root has no Rust, it uses the calling user's. That user's own checkout is built as that
# user, so target/ and ~/.cargo get no files owned by root. Tests and benches run as root, which container nodes need.
# `cargo.sh sysroot` prints where that toolchain is. `cargo.sh exec COMMAND` runs a command that can find that cargo.
set -euo pipefail
cd "$(dirname "$0")/.."

if [ "$(id -u)" = 0 ] && [ "${SUDO_UID:-0}" != 0 ] && ! cargo --version >/dev/null 2>&1; then
  home=$(getent passwd "$SUDO_UID" | cut -d: -f6)
  export HOME=$home PATH=$home/.cargo/bin:$PATH
  case "${1:-} $*" in
    test*' --no-run'* | bench*' --no-run'*) as_caller=yes ;;
    test* | exec* | bench* | sysroot*) as_caller=no ;;
    *) as_caller=yes ;;
  esac
  if [ $as_caller = yes ] && [ "$(stat -c %u .)" = "$SUDO_UID" ]; then
    exec setpriv --reuid "$SUDO_UID" --regid "${SUDO_GID:-$SUDO_UID}" --init-groups cargo "$@"
  fi
fi
[ "${1:-}" != sysroot ] || exec rustc --print sysroot
[ "${1:-}" != exec ] || exec "${@:2}"
exec cargo "$@"
