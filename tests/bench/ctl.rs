//! `luciactl nodes` with 300 nodes over TLS on loopback, from the start of the process to its end, by the wall clock.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use lucia_tests::programs::run;
use lucia_tests::sim::Failure;
use tokio::time::Instant;

use crate::figures::{Figures, Goal, percentiles};
use crate::page::page;
use crate::running_nodes::send_heartbeat;
use crate::site::{Driver, Layout};

const NODES: u32 = 300;
const RUNS: usize = 11;

pub(crate) fn measure(bin: &Path, figures: &mut Figures) -> Result<(), Failure> {
    let (with_session, with_key) = Driver::generated(bin, NODES, Layout::WithPage)?.drive(|runtime, fleet| {
        runtime.block_on(page(fleet)?.enroll_and_sign_in(&fleet.site, "alice", 71))?;
        for node in &mut fleet.nodes {
            runtime.block_on(send_heartbeat(node))?;
        }
        let [runtime_dir, config, passphrase] =
            ["alice/run", "alice/luciactl.toml", "alice/passphrase"].map(|file| fleet.site.file(file));
        DirBuilder::new().mode(0o700).create(&runtime_dir)?;
        let (variable, program) = (format!("XDG_RUNTIME_DIR={runtime_dir}"), fleet.site.bin.join("luciactl"));
        let program = program.to_string_lossy();
        let ctl =
            |words: &[&str]| run(Path::new("env"), &[&[&*variable, &*program, "--config", &*config], words].concat());
        let median = |words: &[&str]| -> Result<f64, Failure> {
            let mut times = Vec::new();
            for _ in 0..RUNS {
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
        ctl(&["session", "start", "--passphrase-file", &passphrase])?;
        Ok((median(&["nodes"])?, with_key))
    })?;
    figures.add("luciactl nodes of 300, in a read-only session, median", with_session, "ms", Goal::AtMost(100.0));
    figures.note(&format!("{with_key:.0} ms without a session, where the owner key is unlocked each time"));
    Ok(())
}
