//! The installed packages of a large fleet: how fast a search is, and what the lists take in memory and on disk.

use std::fmt::Write as _;
use std::path::Path;

use lucia_people::api::packages::{PackagesView, SearchResult};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::packages::PackageList;
use lucia_tests::sim::Failure;
use tokio::time::Instant;

use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout};
use crate::size::Size;
use crate::waiting_nodes::send_heartbeat;

const NODES: u32 = 5000;
const PACKAGES: usize = 1500;
/// Packages that every node has. It draws the others from four times as many.
const COMMON: usize = 500;
/// Versions of each package in the fleet.
const VERSIONS: usize = 5;
const SEARCHES: usize = 9;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let nodes = size.count(NODES);
    let driver = Driver::generated(bin, nodes, Layout::OwnAddresses)?;
    let [memory, disk] = driver.drive(|runtime, fleet| {
        runtime.block_on(report(fleet, false))?;
        let before = megabytes_in_use(fleet)?;
        runtime.block_on(report(fleet, true))?;
        let after = megabytes_in_use(fleet)?;
        Ok([after[0] - before[0], after[1] - before[1]])
    })?;
    let times = driver.drive(|_, fleet| (0..SEARCHES).map(|_| time_search(fleet)).collect())?;
    let [median, _] = percentiles(times);
    figures.add(&format!("`luciactl packages --below` over {nodes} nodes, median"), median, "ms", Goal::AtMost(200.0));
    figures.add(&format!("memory for {nodes} lists of {PACKAGES} packages"), memory, "MB", Goal::AtMost(100.0));
    figures.add("the same on disk", disk, "MB", Goal::AtMost(100.0));
    Ok(())
}

/// No two nodes have the same list. Three packages are built from `openssl`, in an old version on a fifth of the nodes.
fn package_list(node: usize) -> Result<PackageList, Failure> {
    let draw = |package: usize, choices: usize| {
        let mixed = (node * PACKAGES + package + 1).wrapping_mul(0x9e37_79b9);
        (mixed ^ (mixed >> 15)).wrapping_mul(0x85eb_ca6b).rotate_right(24) % choices
    };
    let mut text = String::new();
    for package in 0..PACKAGES - 3 {
        let variant = if package < COMMON { 0 } else { draw(package, 4) };
        let version = draw(package / 3, VERSIONS);
        writeln!(text, "libsample{package:04}-{variant} amd64 2.41.{version}-1+deb13u1 sample{}", package / 3)?;
    }
    for (name, source) in [("libssl3t64", " openssl"), ("openssl", ""), ("openssl-provider-legacy", " openssl")] {
        writeln!(text, "{name} amd64 3.5.{}-1~deb13u1{source}", 8 + node % VERSIONS)?;
    }
    Ok(PackageList::new(text, UnixTime::EPOCH))
}

/// Each node sends a heartbeat, and then perhaps its list.
async fn report(fleet: &mut Fleet, with_list: bool) -> Result<(), Failure> {
    for (number, node) in fleet.nodes.iter_mut().enumerate() {
        let list = with_list.then(|| package_list(number)).transpose()?;
        node.packages = list.as_ref().map(PackageList::digest);
        send_heartbeat(node, None, None).await?;
        let mut next = list.as_ref().and_then(|list| list.page(0));
        while let Some(page) = next {
            next = list.as_ref().filter(|_| !page.is_last).and_then(|list| list.page(page.end()));
            node.send_packages(page).await?;
        }
    }
    Ok(())
}

/// Returns the controller's resident memory, and the size of its database with the write-ahead log.
fn megabytes_in_use(fleet: &Fleet) -> Result<[f64; 2], Failure> {
    let files = std::fs::read_dir(fleet.site.file("controller/store"))?;
    let disk = files.map(|file| Ok(file?.metadata()?.len())).sum::<Result<u64, Failure>>()?;
    let megabytes = |bytes: u64| Ok::<_, Failure>(f64::from(u32::try_from(bytes / 1000)?) / 1000.0);
    Ok([megabytes(cost::resident_bytes(fleet.controller.pid())?)?, megabytes(disk)?])
}

/// From the start of `luciactl` to its end.
fn time_search(fleet: &Fleet) -> Result<std::time::Duration, Failure> {
    let start = Instant::now();
    let output = fleet.site.ctl(&["packages", "openssl", "--below", "3.5.9", "--json"])?;
    let time = start.elapsed();
    let view: PackagesView = serde_json::from_slice(&output.stdout)?;
    let count = |result| view.nodes.iter().filter(|node| node.result == result).count();
    let old = fleet.nodes.len().div_ceil(VERSIONS);
    if [SearchResult::Found, SearchResult::NotBelow].map(count) != [old, fleet.nodes.len() - old] {
        return Err(view.describe_totals().into());
    }
    Ok(time)
}
