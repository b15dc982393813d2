# shellcheck shell=sh
# Sourced on a container node: an apt repository of made-up packages, for the demo and the tests of updates.
set -e
REPO=/srv/samples

# sample NAME VERSION [CONTROL LINES]: builds a package with the configuration file /etc/NAME.conf.
# POSTINST is its script, FILE is a further file in it, and SUITE=stable-security makes it a security update.
sample() {
  tree=$(mktemp -d)
  mkdir -p "$tree/DEBIAN" "$tree/etc" "$REPO/pool/${SUITE:-stable}"
  chmod 755 "$tree" "$tree/DEBIAN"
  printf 'Package: %s\nVersion: %s\nArchitecture: all\nMaintainer: Test <test@example.org>\nDescription: sample\n%b\n' \
    "$1" "$2" "${3:-}" >"$tree/DEBIAN/control"
  echo "version $2" >"$tree/etc/$1.conf"
  echo "/etc/$1.conf" >"$tree/DEBIAN/conffiles"
  [ -z "${FILE:-}" ] || install -D -m 644 /dev/null "$tree/$FILE"
  printf 'Template: %s/question\nType: string\nDefault: the default\nDescription: Well?\n' "$1" >"$tree/DEBIAN/templates"
  printf '#!/bin/sh -e\n%s\n' "${POSTINST:-}" >"$tree/DEBIAN/postinst"
  chmod 755 "$tree/DEBIAN/postinst"
  dpkg-deb -Znone --build "$tree" "$REPO/pool/${SUITE:-stable}/$1.deb" >/dev/null
}

# have NAME...: installs version 1 of each.
have() {
  for name; do SUITE=old sample "$name" 1; done
  dpkg --install $REPO/pool/old/*.deb >/dev/null
  rm -r $REPO/pool/old
}

# Indexes the packages and refreshes the node's lists.
publish() (
  cd $REPO
  index=main/binary-$(dpkg --print-architecture)/Packages
  for suite in stable stable-security; do
    file=dists/$suite/$index
    mkdir -p "${file%/*}" pool/$suite
    find pool/$suite -name '*.deb' | while read -r deb; do
      dpkg-deb --field "$deb" | grep .
      printf 'Filename: %s\nSize: %s\nSHA256: %.64s\n\n' "$deb" "$(wc -c <"$deb")" "$(sha256sum "$deb")"
    done >"$file"
    printf 'Label: Samples\nSuite: %s\nDate: %s\nSHA256:\n %.64s %s %s\n' \
      $suite "$(date -Ru)" "$(sha256sum "$file")" "$(wc -c <"$file")" "$index" >dists/$suite/Release
    echo "deb [trusted=yes] copy:$REPO $suite main"
  done >/etc/apt/sources.list.d/samples.list
  rm -f /var/lib/apt/lists/_srv_samples*
  # The agent's own check may hold apt's lock.
  for _ in 1 2 3 4 5; do apt-get -qq update && return; sleep 1; done
  false
)
