#!/bin/sh
# ERASES the approved disk and installs a minimal Debian with DHCP, bootable by BIOS and by UEFI without Secure Boot.
# Run it through `lucia-node-agent install -- sh install-debian.sh`. It needs: apt install mmdebstrap fdisk dosfstools
# Optional variables: SUITE, MIRROR, KERNEL. Root can log in with the SSH keys that root has in the live system.
set -eu
disk=${LUCIA_DISK:?run this through lucia-node-agent install} target=$LUCIA_TARGET

for tool in mmdebstrap sfdisk mkfs.vfat mkfs.ext4; do
  command -v $tool >/dev/null || { echo "$tool is missing. Run: apt install mmdebstrap fdisk dosfstools e2fsprogs" >&2; exit 1; }
done
if mountpoint -q "$target"; then umount -R "$target"; fi

# BIOS boot partition, EFI system partition, root.
printf '%s\n' 'label: gpt' ',1M,21686148-6449-6E6F-744E-656564454649' ',256M,U' ',,L' | sfdisk --wipe always "$disk"
case $disk in *[0-9]) part=${disk}p ;; *) part=$disk ;; esac
udevadm settle || true
mkfs.vfat "${part}2"
mkfs.ext4 -qF "${part}3"
mount --mkdir "${part}3" "$target"

# The kernel comes last, so that its initramfs is built only once.
mmdebstrap --variant=important --include='initramfs-tools zstd grub2-common grub-pc-bin grub-efi-amd64-bin e2fsprogs' \
  --include='ca-certificates dbus systemd-resolved systemd-timesyncd openssh-server sssd-ldap libnss-sss libpam-sss' \
  ${LUCIA_TPM:+--include=tpm2-tools} \
  --customize-hook="APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG apt-get install -y -o DPkg::Chroot-Directory=\"\$1\" ${KERNEL:-linux-image-amd64}" \
  "${SUITE:-trixie}" "$target" ${MIRROR:+"$MIRROR"}

mount --mkdir "${part}2" "$target/boot/efi"
cat >"$target/etc/fstab" <<END
UUID=$(blkid -s UUID -o value "${part}3") / ext4 errors=remount-ro 0 1
UUID=$(blkid -s UUID -o value "${part}2") /boot/efi vfat umask=0077 0 0
END
# With the default identifier, Debian 12 sometimes boots without an address (systemd issue 24201).
printf '%s\n' '[Match]' 'Name=en* eth*' '[Network]' 'DHCP=yes' '[DHCPv4]' 'ClientIdentifier=mac' \
  >"$target/etc/systemd/network/50-dhcp.network"
echo "$LUCIA_HOSTNAME" >"$target/etc/hostname"
printf '%s\n' '127.0.0.1 localhost' "127.0.1.1 $LUCIA_HOSTNAME" >"$target/etc/hosts"
if [ -f /root/.ssh/authorized_keys ]; then install -D -m 0600 /root/.ssh/authorized_keys "$target/root/.ssh/authorized_keys"; fi
# Keep the live system's console, which on many servers is a serial port.
echo "GRUB_CMDLINE_LINUX='$(grep -o '\bconsole=[[:alnum:],]*' /proc/cmdline | xargs)'" |
  install -D -m 0644 /dev/stdin "$target/etc/default/grub.d/console.cfg"

for dir in dev proc sys; do mount --bind "/$dir" "$target/$dir"; done
chroot "$target" systemctl enable systemd-networkd
chroot "$target" pam-auth-update --enable mkhomedir
chroot "$target" grub-install --target=i386-pc "$disk"
chroot "$target" grub-install --target=x86_64-efi --removable --no-nvram
chroot "$target" update-grub
umount "$target/dev" "$target/proc" "$target/sys"
