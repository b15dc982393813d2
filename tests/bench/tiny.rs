//! Runs every group of `make bench` at a tiny size on the debug programs, so that none can rot. No figure is judged.

mod cost;
mod figures;
mod fleet;
mod groups;
mod people;
mod running_nodes;
mod signer;
mod size;
mod trace;
mod waiting_nodes;

use lucia_tests::sim::Failure;

use crate::figures::Figures;
use crate::groups::GROUPS;
use crate::size::Size;

fn run_group(name: &str) -> Result<(), Failure> {
    let bin = lucia_tests::programs::built_dir()?;
    let group = GROUPS.iter().find(|group| group.name == name).ok_or("no such group")?;
    let mut figures = Figures::default();
    group.run(&bin, Size::Tiny, &mut figures)?;
    if let Some(reason) = figures.skipped.first() {
        return Err(format!("the group {name} skipped {reason}").into());
    }
    if figures.rows.is_empty() || figures.rows.iter().any(|row| row.value.is_nan()) {
        return Err(format!("the group {name} has no figures, or one that is not a number").into());
    }
    Ok(())
}

macro_rules! test_groups {
    ($($name:ident),+) => {
        $(#[test]
        fn $name() -> Result<(), Failure> {
            run_group(stringify!($name))
        })+

        #[test]
        fn every_benchmark_group_has_a_test() {
            assert_eq!(GROUPS.map(|group| group.name), [$(stringify!($name)),+]);
        }
    };
}

test_groups!(
    ssh,
    copy,
    rules,
    fanout,
    ctl,
    page,
    updates,
    installed,
    scale,
    register,
    agent,
    stacks,
    checks,
    tokens,
    schedules,
    backup,
    failover,
    rollback,
    started,
    waiting,
    downloads,
    flood,
    strangers,
    connector,
    contact,
    provisioning
);
