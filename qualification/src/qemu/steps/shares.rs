//! A stack whose volumes are on real NFS and SMB servers, which are away when the node boots.

use std::io;
use std::time::Duration;

use crate::docker::IMPORT_IMAGE;
use crate::node::Node;
use crate::packages::Suite;
use crate::qemu::check::{ensure, ensure_contains, pause};
use crate::qemu::guest::Guest;
use crate::qemu::rig::{NODE, Rig};

const CONFIGURE_SERVERS: &str = r#"set -e
mkdir -m 777 /export/media /export/scans
echo media >/export/media/content; echo scans >/export/scans/content
echo 'NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; Allow_Set_Io_Flusher_Fail = true; }
NFSV4 { Graceless = true; }
EXPORT { Export_Id = 1; Path = /export/media; Pseudo = /export/media; Access_Type = RW; SecType = sys; FSAL { Name = VFS; } }' >/etc/ganesha/ganesha.conf
printf '[scans]\npath = /export/scans\nread only = no\n' >/etc/samba/smb.conf
useradd shop; printf 'share-password\nshare-password\n' | smbpasswd -s -a shop
systemctl restart nfs-ganesha smbd"#;

/// Each service prints what it finds at its start. The volumes are those of docs/stacks.md.
const SERVICES: &str = "services:
  media: { <<: &app { image: 'app:1', restart: always, init: true, command: [sh, -c, 'cat /share/content || echo EMPTY; sleep 9999'] }, volumes: ['media:/share'] }
  scans: { <<: *app, volumes: ['scans:/share'] }
";
const LIST_RUNNING: &str = "docker ps --format '{{.Names}}' | sort | xargs";
const TWO_RETRY_PERIODS: Duration = Duration::from_secs(50);

pub(super) fn services_wait_for_their_shares(rig: &Rig<'_>) -> io::Result<()> {
    // NFS needs file handles, which a container's overlay does not have.
    let (mut spec, export) = (rig.lab.spec("nas", 3, Suite::Trixie)?, rig.dir.join("export"));
    std::fs::create_dir(&export)?;
    spec.extra_bind.push((export, "/export".into()));
    let address = rig.lab.network().plug(3).address;
    let nas = Node::boot(spec).map_err(io::Error::other)?;
    rig.apt_install(&nas, "nfs-ganesha nfs-ganesha-vfs samba")?;
    nas.shell(CONFIGURE_SERVERS)?;

    let mut guest = rig.new_node(Suite::Trixie)?;
    rig.as_owner(&format!("luciactl stack install-runtime {NODE} --yes"))?;
    guest.run(&format!("apt-get -qq -o DPkg::Lock::Timeout=600 install busybox-static; {IMPORT_IMAGE}"))?;
    rig.log("Docker is installed");
    let volumes =
        crate::guide::block_text("stacks.md#mount-an-nfs-or-smb-share")?.replace("nas.lan", &address.to_string());
    rig.as_owner(&format!(
        "mkdir shop; echo SMB_PASSWORD=share-password >shop/.env; cat >shop/compose.yaml <<'END'\n{SERVICES}{volumes}END
        luciactl stack deploy shop --node {NODE} --yes"
    ))?;
    wait_until_running(rig, &mut guest, "shop-media-1 shop-scans-1")?;

    guest.run("sync")?;
    nas.shell("systemctl stop nfs-ganesha smbd")?;
    guest.reset()?;
    rig.wait_until_online(&mut guest, NODE)?;
    pause(TWO_RETRY_PERIODS);
    wait_until_running(rig, &mut guest, "")?;
    rig.log(rig.as_owner("luciactl stack show shop || true")?);
    nas.shell("systemctl start smbd")?;
    wait_until_running(rig, &mut guest, "shop-scans-1")?;
    nas.shell("systemctl start nfs-ganesha")?;
    wait_until_running(rig, &mut guest, "shop-media-1 shop-scans-1")?;
    for service in ["media", "scans"] {
        let log = guest.run(&format!("docker logs shop-{service}-1"))?;
        ensure_contains(&log, &format!("{service}\n{service}"))?;
        ensure(!log.contains("EMPTY"), format_args!("{service} started on an empty directory"))?;
    }
    Ok(())
}

fn wait_until_running(rig: &Rig<'_>, guest: &mut Guest<'_>, expected: &str) -> io::Result<()> {
    rig.wait_for(&format!("the containers {expected:?} to run"), || {
        let running = guest.run(LIST_RUNNING)?;
        ensure(running == expected, format_args!("these run: {running:?}"))
    })?;
    rig.log(format_args!("running: {expected:?}"));
    Ok(())
}
