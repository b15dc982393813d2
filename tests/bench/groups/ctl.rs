//! `luciactl nodes` with 300 nodes over TLS on loopback, from the start of the process to its end, by the wall clock.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use lucia_tests::programs::run;
use lucia_tests::sim::Failure;
use tokio::time::Instant;

use super::page::page;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Layout};
use crate::size::Size;

const NODES: u32 = 300;
const RUNS: u32 = 11;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let nodes = size.count(NODES);
    let (with_session, with_key) = Driver::generated(bin, nodes, Layout::WithPage)?.drive(move |runtime, fleet| {
        runtime.block_on(page(fleet)?.enroll_and_sign_in(&fleet.site, "alice", 71))?;
        let [runtime_dir, config, passphrase] =
            ["alice/run", "alice/luciactl.toml", "alice/passphrase"].map(|file| fleet.site.file(file));
        DirBuilder::new().mode(0o700).create(&runtime_dir)?;
        let (variable, program) = (format!("XDG_RUNTIME_DIR={runtime_dir}"), fleet.site.bin.join("luciactl"));
        let program = program.to_string_lossy();
        let ctl =
            |words: &[&str]| run(Path::new("env"), &[&[&*variable, &*program, "--config", &*config], words].concat());
        let median = |words: &[&str]| -> Result<f64, Failure> {
            let mut times = Vec::new();
            for _ in 0..size.count(RUNS) {
                let start = Instant::now();
                let listed = ctl(words)?.stdout;
                times.push(start.elapsed());
                if String::from_utf8_lossy(&listed).lines().count() <= fleet.nodes.len() {
                    return Err("luciactl did not list every node".into());
                }
            }
            let [median, _] = percentiles(times);
            Ok(median)
        };
        let with_key = median(&["nodes", "--passphrase-file", &passphrase])?;
        ctl(&["account", "session", "start", "--passphrase-file", &passphrase])?;
        Ok((median(&["nodes"])?, with_key))
    })?;
    figures.add(
        &format!("`luciactl nodes` of {nodes} in a read-only session, median"),
        with_session,
        "ms",
        Goal::AtMost(100.0),
    );
    figures.note(&format!("{with_key:.0} ms without a session, where the owner key is unlocked each time"));
    Ok(())
}
