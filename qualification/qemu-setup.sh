#!/usr/bin/env bash
# make qualify-setup: installs QEMU and its companions, and puts Debian's installer and a live system in a marked fixture.
# Safe to repeat. Usage: qemu-setup.sh FIXTURE
set -euo pipefail
fixture=$(realpath -m "$1")
cd "$(dirname "$0")/.."
# shellcheck source=debian/debian-root.sh
. debian/debian-root.sh

"${CARGO_TARGET_DIR:-target}/debug/lucia-qualification" qualify-setup "$fixture"
cd "$fixture"

packages=(qemu-system-x86 qemu-utils ovmf swtpm dnsmasq-base e2fsprogs)
if [ "$(dpkg-query -W -f '${db:Status-Status}\n' "${packages[@]}" 2>/dev/null | grep -cx installed)" != ${#packages[@]} ]; then
  apt-get update -q
  DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${packages[@]}"
fi

[ -e ssh-key ] || ssh-keygen -q -t ed25519 -N '' -C qualification -f ssh-key

# The proxy answers /NAME/... from the address in mirrors/NAME.url.
mkdir -p mirrors
mirror=$(debian_mirror)
security=$(debian_mirror Debian-Security)
echo "${mirror:?apt on this machine has no Debian mirror; add one and run apt-get update}" >mirrors/debian.url
echo "${security:-${mirror%/}-security}" >mirrors/debian-security.url

tool_root installer bookworm debian-installer-12-netboot-amd64 --variant=extract

# What docs/new-server.md asks of a live system, with DHCP and our SSH key. The step installs the agent.
# shellcheck disable=SC2016  # the hooks' shell expands these
tool_root live trixie linux-image-amd64,live-boot,systemd-sysv,systemd-resolved,udev,dbus,openssh-server,mmdebstrap,fdisk,dosfstools,e2fsprogs,tpm2-tools \
  --customize-hook='printf "[Match]\nName=en*\n[Network]\nDHCP=yes\n" >"$1/etc/systemd/network/dhcp.network"' \
  --customize-hook='chroot "$1" systemctl enable systemd-networkd' \
  --customize-hook='echo live >"$1/etc/hostname"' \
  --customize-hook='echo "deb http://mirror.example.org/debian trixie main" >"$1/etc/apt/sources.list"' \
  --customize-hook='install -D -m 600 ssh-key.pub "$1/root/.ssh/authorized_keys"'
if ! [ live.img -nt live.recipe ]; then
  # live-boot takes a plain directory, which spares an emulated processor the decompression.
  rm -rf medium live.img.new
  mkdir -p medium/live
  cp -al live medium/live/filesystem.dir
  mkfs.ext4 -q -d medium live.img.new 2G
  rm -rf medium
  mv live.img.new live.img
fi
echo "Ready. Next: make qualify FIXTURE=$fixture"
