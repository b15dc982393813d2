//! The disks' own view of their health, through smartctl.

use std::collections::BTreeMap;

use lucia_proto::node::health::AreaHealth;
use serde_json::Value;

use crate::host::read;
use crate::host::root::Root;
use crate::systemd::program::{DiskName, SMARTCTL};
use crate::systemd::{Program, Runner};

/// The attributes that count sectors which cannot be read. Their numbers mean other things on some SSDs.
const UNREADABLE: [&str; 2] = ["Current_Pending_Sector", "Offline_Uncorrectable"];
const GONE: &str = "was failing, and has disappeared";

/// The last answer of each disk: its fault, or none. It stands while the disk sleeps.
#[derive(Debug, Default)]
pub struct SmartWatch(BTreeMap<DiskName, Option<String>>);

impl SmartWatch {
    /// Asks each disk that is awake. A container's disks are its host's.
    pub async fn read_disks(&mut self, root: &Root, runner: &impl Runner) -> AreaHealth {
        let in_sysfs = |disk: &DiskName| root.join("sys/block").join(disk.as_str()).join("device");
        let names = read::sorted_entry_names(&root.join("sys/block"), |_| !root.is_container());
        let disks = Vec::from_iter(names.iter().filter_map(|name| name.parse::<DiskName>().ok()));
        // The kernel drops a disk that has died, which must not resolve its alert.
        self.0.retain(|disk, fault| disks.contains(disk) || fault.is_some());
        for disk in disks.iter().filter(|disk| root.join(SMARTCTL).exists() && !read::is_suspended(&in_sysfs(disk))) {
            let is_ata = read::attribute(&in_sysfs(disk).join("vendor")).is_some_and(|vendor| vendor == "ATA");
            let output = runner.run(&Program::ReadSmart { disk: disk.clone(), is_ata }).await;
            let report = output.ok().and_then(|ended| serde_json::from_str(&ended.output).ok());
            if let Some(report) = report.filter(|report| is_answer(report, self.0.contains_key(disk))) {
                self.0.insert(disk.clone(), find_fault(&report));
            }
        }
        let state = |disk, fault: &String| if disks.contains(disk) { fault.clone() } else { GONE.to_owned() };
        let faults = self.0.iter().filter_map(|(disk, fault)| Some((disk.to_string(), state(disk, fault.as_ref()?))));
        AreaHealth { is_complete: disks.iter().all(|disk| self.0.contains_key(disk)), ..AreaHealth::complete(faults) }
    }
}

/// A disk that is awake and has never given a verdict has no S.M.A.R.T., as is usual in a virtual machine.
fn is_answer(report: &Value, has_answered: bool) -> bool {
    let status = report.pointer("/smartctl/exit_status").and_then(Value::as_u64);
    // 2 is for a disk that cannot be opened, and 3 for one that sleeps.
    report.pointer("/smart_status/passed").is_some() || !(has_answered || matches!(status, None | Some(2 | 3)))
}

fn find_fault(report: &Value) -> Option<String> {
    if report.pointer("/smart_status/passed")? == false {
        return Some("fails its S.M.A.R.T. health check".to_owned());
    }
    let attributes = report.pointer("/ata_smart_attributes/table")?.as_array()?.iter();
    let sectors = attributes
        .filter(|attribute| attribute.get("name").is_some_and(|name| UNREADABLE.iter().any(|it| name == it)))
        // The raw value's upper bytes hold other figures on some disks.
        .filter_map(|attribute| attribute.pointer("/raw/string")?.as_str()?.split([' ', '/']).next()?.parse().ok())
        .max()
        .filter(|sectors| *sectors > 0)?;
    Some(format!("has {}", lucia_proto::base::text::pluralize(sectors, "unreadable sector")))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::rc::Rc;

    use serde_json::json;

    use super::*;
    use crate::host::scratch::Scratch;
    use crate::systemd::fake::{FakeRunner, RunnerCall, ScriptedResult};

    /// In the form of smartctl 7. No disk has given these.
    fn report(status: u8, passed: Option<bool>, pending: &str) -> String {
        let mut report = json!({"smartctl": {"exit_status": status}, "ata_smart_attributes": {"table": [
            {"id": 5, "name": "Reallocated_Sector_Ct", "raw": {"value": 9, "string": "9"}},
            {"id": 197, "name": "Current_Pending_Sector", "raw": {"value": 1 << 20, "string": pending}},
        ]}});
        passed.into_iter().for_each(|passed| report["smart_status"] = json!({"passed": passed}));
        report.to_string()
    }

    #[tokio::test]
    async fn verdict_stands_until_the_disk_gives_another() {
        let (scratch, output, mut watch) =
            (Scratch::new(), Rc::new(RefCell::new(String::new())), SmartWatch::default());
        let next = Rc::clone(&output);
        let runner = FakeRunner::new(move |_| ScriptedResult::Output(next.borrow().clone()));
        scratch.put("sys/block/sda/size", "1");
        assert_eq!(watch.read_disks(&scratch.root(), &runner).await, AreaHealth::default(), "without smartctl");
        scratch.put("usr/sbin/smartctl", "");
        let failing = Some("fails its S.M.A.R.T. health check");
        for (text, fault, is_complete) in [
            (report(3, None, ""), None, false),
            (report(2, None, ""), None, false),
            (report(4, None, ""), None, true),
            (report(0, Some(true), "0 (2000 0)"), None, true),
            (report(0, Some(true), "8"), Some("has 8 unreadable sectors"), true),
            (report(8, Some(false), "8"), failing, true),
            (report(3, None, ""), failing, true),
            (report(4, None, ""), failing, true),
            ("{\"smartctl".to_owned(), failing, true),
            (String::new(), Some(GONE), true),
            (report(0, Some(true), "0"), None, true),
            (String::new(), None, true),
        ] {
            scratch.put("sys/block/sda/size", "1");
            if text.is_empty() {
                std::fs::remove_dir_all(scratch.root().join("sys/block/sda")).unwrap();
            }
            output.replace(text);
            let expected = AreaHealth::complete(fault.map(|fault| ("sda".to_owned(), fault.to_owned())));
            let found = watch.read_disks(&scratch.root(), &runner).await;
            assert_eq!(found, AreaHealth { is_complete, ..expected }, "{output:?}");
        }
    }

    #[tokio::test]
    async fn no_disk_is_woken() {
        let (scratch, lines) = (Scratch::new(), Rc::new(RefCell::new(Vec::new())));
        let seen = Rc::clone(&lines);
        let runner = FakeRunner::new(move |call| {
            let RunnerCall::Run(program) = call else { panic!("{call:?}") };
            seen.borrow_mut().push(program.invocation().arguments.join(" "));
            ScriptedResult::Unreachable
        });
        for name in ["loop0", "md0", "nvme0c0n1", "nvme0n1", "sd -x", "sr0", "vda"] {
            scratch.put(&format!("sys/block/{name}/size"), "1");
        }
        scratch.put("sys/block/sda/device/vendor", "ATA     \n");
        scratch.put("sys/block/sdb/device/power/runtime_status", "suspended\n");
        scratch.put("usr/sbin/smartctl", "");
        assert!(!SmartWatch::default().read_disks(&scratch.root(), &runner).await.is_complete);
        let options = "--json=c --nocheck=standby,3 --health --attributes";
        let expected = [format!("{options} --device=auto /dev/nvme0n1"), format!("{options} --device=sat /dev/sda")];
        assert_eq!(*lines.borrow(), expected);
    }
}
