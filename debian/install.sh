#!/usr/bin/env bash
# The installed tree, for `make install` and debian/rules alike. Compiles nothing, and writes only below DESTDIR/PREFIX.
# Usage: debian/install.sh PROGRAMS DESTDIR PREFIX [PACKAGE...]
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022
built=$1 prefix=${3%/} top=$2${3%/}
shift 3
[ $# -gt 0 ] || set -- lucia-node-agent lucia-controller lucia-enrollment-worker luciactl lucia-connector lucia-node-contact lucia-node-provision
version=$(sed -n '1s/.*(\(.*\)).*/\1/p' debian/changelog)

put() { install -D -m 0644 /dev/stdin "$top/$1"; }

# The programs write their own units and manuals, so a cross build needs an EMULATOR.
run() { ${EMULATOR:+"$EMULATOR"} "$built/$package" "$@"; }

manual() {
  mkdir -p "$top/share/man/man$1"
  run man --into "$top/share/man/man$1"
}

# The reference of a settings file is its commented template, so the two cannot differ.
settings_manual() {
  awk -v file="$1" -v program="$package" -v version="$version" -f debian/settings-manual.awk | put "share/man/man5/$1.5"
}

daemon() {
  local role=$1 template=${2:-$1}/$1.toml
  put "share/lucia/$role.toml" <"$template"
  settings_manual "$role.toml" <"$template"
  service_with_documents
}

service_with_documents() {
  local document documents=(README.md THREATS.md docs)
  # Every node has the agent's package, so it leaves the manual to the others.
  [ "$package" != lucia-node-agent ] || documents=(docs/agent-updates.md docs/troubleshooting.md)
  run write-units "$top" "$prefix"
  manual 8
  put "share/bash-completion/completions/$package" <debian/completion.sh
  # Keep the source paths, because units, settings and other documents refer to them.
  find systemd/README.md "${documents[@]}" -type f ! -name '*.png' | while read -r document; do
    put "share/doc/$package/$document" <"$document"
  done
}

for package; do
  [ -x "$built/$package" ] || { echo "install: $built/$package is missing. Run 'make build' first." >&2 && exit 1; }
done
mkdir -p "$top/bin"
for package; do
  case $package in
    lucia-node-agent)
      install -D -t "$top/lib/lucia/package" "$built/$package"
      run describe-release "$version" | put lib/lucia/package/release.json
      # The command is the release that runs, which `adopt` keeps in one place whatever the prefix.
      ln -sfn "$(realpath -sm --relative-to="$prefix/bin" "/usr/lib/lucia/agent/$package")" "$top/bin/$package"
      daemon agent
      run policy default | settings_manual agent-policy.toml
      ;;
    lucia-controller | lucia-enrollment-worker)
      install -t "$top/bin" "$built/$package"
      daemon "${package##*-}"
      if [ "$package" = lucia-enrollment-worker ]; then
        install -t "$top/share/lucia" docs/examples/provisioning-*.sh
      else
        put share/lucia/prometheus-rules.yml <docs/examples/prometheus-rules.yml
      fi
      ;;
    lucia-connector)
      install -t "$top/bin" "$built/$package"
      daemon connector controller/connector
      ;;
    lucia-node-contact)
      install -t "$top/bin" "$built/$package"
      service_with_documents
      install -D -m 0644 -t "$top/share/lucia/proto/janus/v1alpha1" agent/contact/proto/janus/v1alpha1/*.proto
      ;;
    lucia-node-provision)
      install -t "$top/bin" "$built/$package"
      put share/lucia/provision.toml <agent/provision/provision.toml
      settings_manual provision.toml <agent/provision/provision.toml
      service_with_documents
      ;;
    luciactl)
      install -t "$top/bin" "$built/$package"
      manual 1
      settings_manual luciactl.toml <controller/ctl/luciactl.toml
      put share/lucia/join-playbook.yml <docs/examples/join-playbook.yml
      run completions bash | put share/bash-completion/completions/luciactl
      run completions zsh | put share/zsh/vendor-completions/_luciactl
      run completions fish | put share/fish/vendor_completions.d/luciactl.fish
      ;;
  esac
done
