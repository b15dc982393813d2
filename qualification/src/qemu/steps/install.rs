//! The two recipes of docs/new-server.md that start from an empty disk.

use std::time::Duration;
use std::{fs, io};

use lucia_proto::base::digest::Digest;
use lucia_proto::pki::key::Fingerprint;

use crate::guide::block_text;
use crate::packages::Suite;
use crate::qemu::check::{ensure, ensure_contains, pause, skip};
use crate::qemu::guest::{FIXTURE, Guest, Hardware};
use crate::qemu::rig::{NODE, Rig, SITE_ADDRESS};
use crate::workspace;

const EXAMPLES_URL: &str = "http://packages.example.org/examples";
const INSTALLER: &str = "installer/usr/lib/debian-installer/images/12/amd64/text/debian-installer/amd64";
/// The hash of `qualification`, for a person who debugs a guest on its console.
const ROOT_PASSWORD_HASH: &str =
    "$6$lucia$bWe3m/jmZmo2TgY6urRfLnzGWXx1vXxDx.PkXSyorkp0RONDz1nY8cMjnqfnPm60o8lxmYGys0t3G66.zHCv/0";
/// A kernel parameter. An emulator translates a program again at each new address, which makes scripts several times slower.
const FIXED_ADDRESSES: &str = "norandmaps";
const OTHER_DISK: &str = "data";

/// Leaves a plain Debian that boots quickly and does nothing in the background.
const PREPARE_FOR_COPIES: &str = "lucia-node-agent leave --yes
    rm -rf /etc/lucia /usr/lib/lucia /var/lib/lucia /usr/bin/lucia-node-agent
    rm -f /usr/lib/systemd/system/lucia-* /usr/lib/tmpfiles.d/lucia-* /etc/systemd/system/*.wants/lucia-*
    systemctl mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service systemd-timesyncd.service
    echo 0 >/proc/sys/kernel/randomize_va_space
    echo GRUB_TIMEOUT=0 GRUB_CMDLINE_LINUX_DEFAULT=norandmaps >/etc/default/grub.d/quick.cfg
    update-grub
    echo MODULES=dep >/etc/initramfs-tools/conf.d/quick
    update-initramfs -u";

/// Prepares slapd as a site's operator would have it, up to the first command of docs/accounts.md.
const CREATE_DIRECTORY: &str = r#"
printf '[directory]\nnames = ["controller.example.org"]\n' >>/etc/lucia/worker.toml
openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout directory.key -out directory.csr \
  -subj /CN=controller.example.org -addext subjectAltName=DNS:controller.example.org
printf 'slapd %s\n' 'slapd/domain string lucia.home.arpa' slapd/password{1,2}' password the-password' | debconf-set-selections"#;
const START_DIRECTORY: &str = r#"
chown openldap directory.key
ldapmodify -H ldapi:/// -Y EXTERNAL <<END
dn: cn=config
add: olcTLSCertificateFile
olcTLSCertificateFile: /etc/ldap/directory.pem
-
add: olcTLSCertificateKeyFile
olcTLSCertificateKeyFile: /etc/ldap/directory.key
END
tail -n +7 seed.ldif | ldapadd -x -D cn=admin,dc=lucia,dc=home,dc=arpa -w the-password
echo 'SLAPD_SERVICES="ldaps:/// ldapi:///"' >>/etc/default/slapd
systemctl restart slapd
printf 'kind = "ldap"\nuri = "ldaps://controller.example.org"\n' >>/etc/lucia/worker.toml
echo the-password | install -m 600 -o lucia-worker /dev/stdin /var/lib/lucia/worker/directory.password
printf '[Service]\nPrivateNetwork=no\nRestrictAddressFamilies=AF_INET AF_INET6\nIPAddressAllow=SITE\n' |
  systemctl edit --stdin lucia-enrollment-worker"#;

pub(super) fn debian_installer_gives_an_online_node(rig: &Rig<'_>) -> io::Result<()> {
    serve_example(rig, "preseed.cfg")?;
    let hardware = Hardware::new("node", 1);
    rig.qemu_img(&format!("create -f qcow2 {} 8G", hardware.disk()))?;
    let (kernel, initrd) = (format!("{FIXTURE}/{INSTALLER}/linux"), format!("{FIXTURE}/{INSTALLER}/initrd.gz"));
    let parameters = format!(
        "auto=true priority=critical url={EXAMPLES_URL}/preseed.cfg hostname={NODE} DEBIAN_FRONTEND=text --- {FIXED_ADDRESSES} console=ttyS0"
    );
    let netboot =
        hardware.with_arguments(&["-no-reboot", "-kernel", &kernel, "-initrd", &initrd, "-append", &parameters]);
    let mut installer = Guest::power_on(rig.host(), &netboot)?;
    for stage in [
        "Installing the base system",
        "Select and install software",
        "Finishing the installation",
        "Requesting system reboot",
    ] {
        // The installer asks only when something is wrong.
        let shown = installer.console.read_until_any(&[stage, "Prompt: ", "[Press enter to continue]"])?;
        if let Some(module) = rig.web.missing_paths().iter().find(|path| path.ends_with(".udeb")) {
            return Err(skip(format!("the Debian mirror does not have {module}, a part of the installer")));
        }
        ensure(
            shown.is_some_and(|text| text.ends_with(stage)),
            format_args!("the installer stopped before {stage:?}"),
        )?;
        rig.log(stage);
    }
    installer.console.read_until_any(&[])?;
    drop(installer);

    rig.open_window()?;
    let mut guest = Guest::power_on(rig.host(), &hardware)?;
    rig.approve(&guest.read_fingerprint()?, &format!("--hostname {NODE}"))?;
    guest.log_in()?;
    rig.wait_until_online(&mut guest, NODE)?;
    rig.log("online");
    rig.wait_for("lucia-join to disable itself", || guest.run_failing("systemctl is-enabled lucia-join"))?;
    guest.reboot()?;
    rig.wait_until_online(&mut guest, NODE)?;
    rig.log("online after a reboot");
    Ok(())
}

pub(super) fn live_system_installs_only_the_approved_disk(rig: &Rig<'_>) -> io::Result<()> {
    serve_example(rig, "install-debian.sh")?;
    start_directory(rig)?;
    let hardware = Hardware { has_uefi: true, has_tpm: true, other_disk: Some(OTHER_DISK), ..Hardware::new("node", 1) };
    for disk in [hardware.name, OTHER_DISK] {
        rig.qemu_img(&format!("create -f qcow2 {disk}.qcow2 8G"))?;
    }
    let mut guest = boot_live_system(rig, &hardware)?;
    let first = start_installation(rig, &mut guest, "--", "")?;
    guest.read_console_until("I: installing essential packages")?;
    ensure(guest.bytes_written(OTHER_DISK)? == 0, "the other disk was changed")?;
    drop(guest);
    rig.log("cut the power during the installation");

    let mut guest = boot_live_system(rig, &hardware)?;
    let second = start_installation(rig, &mut guest, "--tpm --", &format!("--replaces {}", first.node_id()))?;
    ensure(second != first, "the machine has the same key again")?;
    guest.finish()?;
    ensure(guest.bytes_written(OTHER_DISK)? == 0, "the other disk was changed")?;
    guest.shut_down()?;
    rig.log("installed");

    let mut guest = Guest::boot(rig.host(), &hardware)?;
    rig.wait_until_online(&mut guest, NODE)?;
    rig.log("online");
    guest.run("test -d /sys/firmware/efi")?;
    ensure(rig.json_field(&format!("nodes show {NODE}"), "/keyStorage")? == "tpm", "the key is not sealed")?;
    let login = rig.as_owner(&format!(
        "ssh-keygen -q -t ed25519 -N '' -f key; luciactl keys add alice key.pub {NODE} --name laptop --yes
        timeout 120 ssh -i key -o BatchMode=yes -o StrictHostKeyChecking=no alice@{} id",
        hardware.address(rig.lab.network())
    ))?;
    ensure_contains(&login, "uid=20001(alice)")?;
    rig.log("alice logged in with her account in the directory");
    ensure(guest.bytes_written(OTHER_DISK)? == 0, "the other disk was changed")?;
    save_disk(rig, guest, Suite::Trixie)
}

pub(super) fn live_system_installs_debian_12_for_bios(rig: &Rig<'_>) -> io::Result<()> {
    serve_example(rig, "install-debian.sh")?;
    let hardware = Hardware::new("node", 1);
    rig.qemu_img(&format!("create -f qcow2 {} 8G", hardware.disk()))?;
    let mut guest = boot_live_system(rig, &hardware)?;
    start_installation(rig, &mut guest, "-- env SUITE=bookworm", "")?;
    guest.finish()?;
    guest.shut_down()?;
    rig.log("installed");
    let mut guest = Guest::boot(rig.host(), &hardware)?;
    rig.wait_until_online(&mut guest, NODE)?;
    rig.log("online");
    save_disk(rig, guest, Suite::Bookworm)
}

/// Boots as from the network, with the live system's files on a read-only disk.
fn boot_live_system<'a>(rig: &'a Rig<'_>, hardware: &Hardware) -> io::Result<Guest<'a>> {
    let (kernel, initrd) = (format!("{FIXTURE}/live/vmlinuz"), format!("{FIXTURE}/live/initrd.img"));
    let parameters = format!("boot=live console=ttyS0 {FIXED_ADDRESSES}");
    let netboot = ["-kernel", &kernel, "-initrd", &initrd, "-append", &parameters];
    Guest::boot(rig.host(), &Hardware { has_live_medium: true, ..hardware.with_arguments(&netboot) })
}

/// Runs `install` in a live system, and approves it after checking that it waits for that. `options` include the `--`.
fn start_installation(rig: &Rig<'_>, guest: &mut Guest<'_>, options: &str, approval: &str) -> io::Result<Fingerprint> {
    // While it looks for its medium, live-boot replays the journal that a power cut has left.
    let written_at_boot = guest.bytes_written(guest.hardware.name)?;
    rig.install_package(guest, "lucia-node-agent")?;
    guest.run(&format!(
        "/usr/lib/apt/apt-helper download-file {EXAMPLES_URL}/install-debian.sh /root/install-debian.sh"
    ))?;
    rig.open_window()?;
    guest.start_on_console(&format!(
        "lucia-node-agent install {} {options} sh install-debian.sh",
        rig.site_arguments()
    ))?;
    let fingerprint = guest.read_fingerprint()?;
    guest.read_console_until("waiting for approval")?;

    let choices = format!("--hostname {NODE} --disk virtio-{} {approval}", guest.hardware.name);
    let (code, mut wrong) = (fingerprint.verification_code(), fingerprint.to_string());
    let last = if wrong.pop() == Some('0') { '1' } else { '0' };
    let refusal =
        rig.as_owner(&format!("! luciactl machines approve {code} --fingerprint {wrong}{last} {choices} --yes 2>&1"))?;
    ensure_contains(&refusal, "fingerprint")?;
    // Long enough for the machine to ask for its grant again.
    pause(Duration::from_secs(10));
    ensure(guest.bytes_written(guest.hardware.name)? == written_at_boot, "the disk was changed before the approval")?;
    rig.approve(&fingerprint, &choices)?;
    rig.log(format_args!("approved {code}, after a wrong fingerprint was refused"));
    Ok(fingerprint)
}

/// Serves a file of docs/examples, with only its placeholders replaced, and returns that text.
pub(super) fn serve_example(rig: &Rig<'_>, name: &str) -> io::Result<String> {
    let text = fs::read_to_string(workspace().join("docs/examples").join(name))?
        .replace(
            "ADD_REPOSITORY_SHA256",
            &Digest::of(&fs::read(rig.context.repository.join("add-repository"))?).to_string(),
        )
        .replace(" HEX", &format!(" {}", rig.fleet.root_sha256))
        .replace("ROOT_PASSWORD_HASH", ROOT_PASSWORD_HASH)
        .replace("ROOT_SSH_KEY", fs::read_to_string(rig.context.fixture.join("ssh-key.pub"))?.trim());
    fs::create_dir_all(rig.dir.join("examples"))?;
    fs::write(rig.dir.join("examples").join(name), &text).map(|()| text)
}

/// Follows docs/accounts.md with Debian's slapd on the site's host.
fn start_directory(rig: &Rig<'_>) -> io::Result<()> {
    let site = &rig.fleet.site;
    let run = |script: &str| site.shell(&format!("bash <<'SCRIPT'\nset -e; cd /etc/ldap\n{script}\nSCRIPT"));
    rig.apt_install(site, "openssl ldap-utils libldap-common")?;
    run(CREATE_DIRECTORY)?;
    rig.apt_install(site, "slapd")?;
    fs::write(site.root().join("etc/ldap/seed.ldif"), crate::demo::directory::SEED)?;
    run(&block_text("accounts.md#use-a-directory")?)?;
    run(&START_DIRECTORY.replace("SITE", SITE_ADDRESS))?;
    run(&block_text("accounts.md#use-a-directory/2")?).map(drop)
}

/// Moves the guest's disk into the fixture, for the other steps.
fn save_disk(rig: &Rig<'_>, mut guest: Guest<'_>, suite: Suite) -> io::Result<()> {
    let disk = rig.dir.join(guest.hardware.disk());
    guest.run(PREPARE_FOR_COPIES)?;
    guest.shut_down()?;
    fs::rename(disk, rig.context.fixture.installed_disk(suite))
}
