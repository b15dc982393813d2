//! Strangers who hold connections open with requests that never end, from enough addresses to fill every slot for
//! strangers. Also reads the limits in the controller's unit.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use lucia_proto::base::limits::DISCOVER_BODY_MAX;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_rustls::client::TlsStream;

use crate::cgroup::MemoryCgroup;
use crate::programs::{Running, Site};
use crate::sim::{Dialer, Failure};

/// The controller's unit, as shipped.
const UNIT: &str = include_str!("../../systemd/lucia-controller.service");

/// Enough addresses, each at its own limit, to fill all the slots for strangers.
const ADDRESSES: u8 = 24;
/// Connections per address.
const EACH: usize = 64;
/// The delay before reopening a refused or closed connection.
const PAUSE: Duration = Duration::from_millis(500);

/// The memory that the controller is sized for on the smallest host, in bytes.
pub const SMALLEST_MEMORY: u64 = 1280 << 20;

/// Returns the open file limit of the controller's unit.
///
/// # Errors
/// When the unit sets no limit.
pub fn unit_files() -> Result<u64, Failure> {
    Ok(UNIT.lines().find_map(|line| line.strip_prefix("LimitNOFILE=")).ok_or("the unit limits no files")?.parse()?)
}

/// Starts the site's controller inside `cgroup`, so that all its memory is counted.
///
/// # Errors
/// When it cannot be started.
pub fn start_limited(site: &Site, cgroup: &MemoryCgroup) -> Result<Running, Failure> {
    let (door, config) = (cgroup.procs_file(), site.file("controller.toml"));
    let program = site.bin.join("lucia-controller");
    let (door, program) = (door.to_string_lossy(), program.to_string_lossy());
    let join = "echo $$ > \"$0\" && exec \"$@\"";
    let args = ["-c", join, &door, &program, "run", "--config", &config];
    Ok(Running::start(Path::new("/bin/sh"), &args, &site.dir.path().join("limited.log"))?)
}

/// Returns a process's peak memory, in bytes.
///
/// # Errors
/// When the process is gone.
pub fn peak_memory(pid: i32) -> Result<u64, Failure> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:")).ok_or("no VmHWM")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? << 10)
}

/// What a stranger sends on each connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartialRequest {
    /// A maximum-size discovery without its last byte.
    Discovery,
    /// A head of nearly the maximum size and a full small body, then part of one TLS record.
    Buffers,
}

/// Fills every slot for strangers with an unfinished request until `end`, and reopens refused or closed connections.
pub async fn flood_with_strangers(target: &Dialer, half: PartialRequest, end: Instant) -> u32 {
    let mut all = JoinSet::new();
    for host in 1..=ADDRESSES {
        let target = target.from_source(IpAddr::V4(Ipv4Addr::new(127, 3, 0, host)));
        for _ in 0..EACH {
            all.spawn(stranger(target.clone(), half, end));
        }
    }
    let mut sent = 0;
    while let Some(count) = all.join_next().await {
        sent += count.unwrap_or(0);
    }
    sent
}

/// Returns how many partial requests were sent.
async fn stranger(target: Dialer, half: PartialRequest, end: Instant) -> u32 {
    let mut sent = 0;
    while Instant::now() < end {
        if let Ok(Ok(stream)) = timeout_at(end, target.connect_tls()).await
            && let Ok(Ok(stream)) = timeout_at(end, send(stream, half)).await
        {
            sent += 1;
            let mut stream = stream;
            // Hold it until the other side closes it.
            while let Ok(Ok(1..)) = timeout_at(end, stream.read(&mut [0; 4096])).await {}
        }
        let _ = timeout_at(end, sleep(PAUSE)).await;
    }
    sent
}

async fn send(mut stream: TlsStream<TcpStream>, half: PartialRequest) -> std::io::Result<TlsStream<TcpStream>> {
    let (filler, length) = match half {
        PartialRequest::Discovery => (0, DISCOVER_BODY_MAX),
        PartialRequest::Buffers => (31 * 1024, 8 * 1024),
    };
    let head = format!(
        "POST /api/boot/discover HTTP/1.1\r\nHost: controller.test\r\nX-Filler: {}\r\nContent-Type: application/json\r\n\
         Content-Length: {length}\r\n\r\n",
        "a".repeat(filler)
    );
    stream.write_all(head.as_bytes()).await?;
    let body = vec![b' '; length - 1];
    for part in body.chunks(16 * 1024) {
        stream.write_all(part).await?;
    }
    stream.flush().await?;
    if half == PartialRequest::Buffers {
        // A 16 KiB record without its end, which the peer buffers until it is complete.
        let (tcp, _) = stream.get_mut();
        tcp.write_all(&[&[23, 3, 3, 0x40, 0x10][..], &[7; 16 * 1024]].concat()).await?;
    }
    Ok(stream)
}
