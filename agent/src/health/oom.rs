//! Out-of-memory kills. The kernel's counter says when to read the journal, which names the victims.

use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::health::AreaHealth;

use crate::docker::project::{ListedService, name_or_short_id};
use crate::host::read;
use crate::host::root::Root;
use crate::systemd::{Program, Runner};
use crate::usage::cgroups::container_id;

/// A kill at night is still shown in the morning.
const REPORTED_FOR: Duration = Duration::from_secs(24 * 3600);
/// As many as one read of the journal can name.
const VICTIMS_MAX: usize = 200;

/// What the journal has had.
#[derive(Debug, Default)]
pub struct OomWatch {
    /// The kernel's counter; `None` before the first look.
    count: Option<u64>,
    /// Whether the counter has risen, and no new line has come since.
    lacks_line: bool,
    /// Whether the journal was read again after the counter had stopped, since a line arrives after its kill.
    is_settled: bool,
    /// The latest line that was read. An earlier one would name a container differently once that is removed.
    newest_line: String,
    /// Each victim and its last kill, the latest first.
    victims: Vec<(String, UnixTime)>,
}

impl OomWatch {
    /// Returns the victims of the last day in this boot. `containers` gives names to those in one.
    pub async fn read_victims(
        &mut self,
        root: &Root,
        runner: &impl Runner,
        containers: &[ListedService],
        now: UnixTime,
    ) -> AreaHealth {
        let Some(count) = count_kills(root) else { return AreaHealth::default() };
        let (since, mut is_complete) = (now.minus(shortened_for_tests("oom-kill", REPORTED_FOR)), true);
        let former = self.count.replace(count);
        if count > 0 && (former != Some(count) || !self.is_settled) {
            let lines = runner.read_output_head(&Program::ReadOomKills(since)).await;
            // A kill during the read may be among the lines already.
            self.count = count_kills(root).or(self.count);
            self.lacks_line |= former.is_some_and(|former| former != count);
            is_complete = lines.is_ok();
            self.is_settled = is_complete && former == self.count;
            let text = String::from_utf8_lossy_owned(lines.unwrap_or_default());
            let unread = Vec::from_iter(text.lines().take_while(|line| *line != self.newest_line));
            let found = parse_victims(&unread, root.is_container(), containers);
            unread.first().into_iter().for_each(|line| (*line).clone_into(&mut self.newest_line));
            found.into_iter().rev().for_each(|victim| self.add_victim(victim));
            // The kernel limits its messages, and a journal need not collect them.
            if self.is_settled && self.lacks_line {
                self.add_victim(("a process".to_owned(), now));
            }
        }
        self.victims.retain(|(_, at)| *at >= since);
        let faults = self.victims.iter().map(|(victim, at)| (victim.clone(), format!("was killed at {at}")));
        AreaHealth { is_complete, ..AreaHealth::complete(faults) }
    }

    /// Earlier victims stay, even if one that is killed again and again has pushed their lines out of view.
    fn add_victim(&mut self, victim: (String, UnixTime)) {
        self.victims.retain(|(other, _)| *other != victim.0);
        self.victims.insert(0, victim);
        self.victims.truncate(VICTIMS_MAX);
        self.lacks_line = false;
    }
}

/// A container's `/proc/vmstat` counts its neighbors' kills too.
fn count_kills(root: &Root) -> Option<u64> {
    let file = if root.is_container() { "sys/fs/cgroup/memory.events" } else { "proc/vmstat" };
    read::text(&root.join(file), 1 << 16)?.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

fn parse_victims(lines: &[&str], is_container: bool, containers: &[ListedService]) -> Vec<(String, UnixTime)> {
    let mut victims: Vec<(String, UnixTime)> = Vec::new();
    for line in lines {
        let Some((stamp, message)) = line.split_once(' ') else { continue };
        let at = stamp.split_once('.').and_then(|(seconds, _)| seconds.parse().ok()).map(UnixTime::from_secs);
        // A container has no kernel log, and its systemd knows only the unit.
        let victim =
            if is_container { victim_of_systemd(message, containers) } else { victim_of_kernel(message, containers) };
        victims.extend(victim.filter(|victim| victims.iter().all(|(other, _)| other != victim)).zip(at));
    }
    victims
}

/// Reads `kernel: oom-kill:…,task_memcg=PATH,task=NAME,pid=1,uid=0`. The victim has chosen its name.
fn victim_of_kernel(message: &str, containers: &[ListedService]) -> Option<String> {
    let (context, task) = message.strip_prefix("kernel: oom-kill:")?.split_once(",task=")?;
    let process = read::sanitize::<16>(task.rsplit_once(",pid=").map_or(task, |(name, _)| name));
    let process = process.as_ref().map_or("a process", |name| name.as_str());
    let cgroup = context.split_once(",task_memcg=").map_or("", |(_, path)| path);
    let place = cgroup.rsplit('/').find_map(|name| unit_or_container(name, containers));
    Some(place.map_or_else(|| process.to_owned(), |place| format!("{process} in {place}")))
}

/// Reads `systemd[1]: UNIT: …`, which it also writes for each slice above the unit.
fn victim_of_systemd(message: &str, containers: &[ListedService]) -> Option<String> {
    let (unit, _) = message.strip_prefix("systemd[1]: ")?.split_once(": ")?;
    Some(format!("a process in {}", unit_or_container(unit, containers)?))
}

fn unit_or_container(cgroup: &str, containers: &[ListedService]) -> Option<String> {
    if let Some(id) = container_id(cgroup) {
        return Some(format!("container {}", name_or_short_id(containers, id)));
    }
    matches!(cgroup.rsplit_once('.'), Some((_, "service" | "scope"))).then(|| cgroup.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;
    use crate::systemd::fake::{FakeRunner, ScriptedResult};

    fn kill(at: u64, cgroup: &str, task: &str) -> String {
        format!(
            "{at}.123456 kernel: oom-kill:constraint=CONSTRAINT_NONE,nodemask=(null),cpuset=/,mems_allowed=0,global_oom,\
             task_memcg={cgroup},task={task},pid=7,uid=0\n"
        )
    }

    #[test]
    fn victims_are_named_by_process_and_place() {
        let (known, gone) = ("a".repeat(64), "b".repeat(64));
        let listed = serde_json::json!({"Id": known, "Names": ["/db"], "State": "", "Status": "", "Labels": {}});
        let lines = [
            kill(9, "/system.slice/shop.service/worker", "java"),
            kill(8, &format!("/system.slice/docker-{known}.scope"), "postgres"),
            kill(7, &format!("/docker/{gone}"), "a,task=b,pid=1"),
            kill(6, "/system.slice/shop.service", "java"),
            kill(5, "/", "x\n    1.0 y"),
            kill(4, "/init.scope", "\u{1b}"),
            "3.0 kernel: OOM killer enabled.\n".to_owned(),
            "2.0 systemd[1]: system.slice: A process of this unit has been killed by the OOM killer.\n".to_owned(),
            "2.0 systemd[1]: shop.service: A process of this unit has been killed by the OOM killer.\n".to_owned(),
        ];
        let containers = [serde_json::from_value(listed).unwrap()];
        let found = |is_container| {
            let victims =
                parse_victims(&Vec::from_iter(lines.iter().flat_map(|line| line.lines())), is_container, &containers);
            Vec::from_iter(victims.iter().map(|(victim, at)| format!("{} {victim}", at.secs())))
        };
        let expected = [
            "9 java in shop.service",
            "8 postgres in container db",
            "7 a,task=b,pid=1 in container bbbbbbbbbbbb",
            "5 x",
            "4 a process in init.scope",
        ];
        assert_eq!(found(false), expected);
        assert_eq!(found(true), ["2 a process in shop.service"]);
    }

    #[tokio::test]
    async fn journal_is_read_only_after_a_kill() {
        let (scratch, mut watch, day) = (Scratch::new(), OomWatch::default(), REPORTED_FOR.as_secs());
        let mut outputs = [Some(String::new()), Some(kill(day, "/", "java")), None].into_iter();
        let runner = FakeRunner::new(move |_| match outputs.next() {
            Some(Some(lines)) => ScriptedResult::Output(lines),
            Some(None) => ScriptedResult::Unreachable,
            None => ScriptedResult::Output(kill(day + 9, "/", "java")),
        });
        // The counter and the time; then the reads, the victims, and whether those are all.
        for (count, now, expected) in [
            ("", day, (0, 0, false)),
            ("0", day, (0, 0, true)),
            ("1", day, (1, 0, true)),
            ("1", day + 1, (1, 1, true)),
            ("1", day + 2, (0, 1, true)),
            ("2", day + 9, (1, 1, false)),
            ("2", day + 10, (1, 1, true)),
            ("2", 2 * day + 9, (0, 1, true)),
            ("2", 2 * day + 10, (0, 0, true)),
        ] {
            scratch.put("proc/vmstat", &format!("pgfault 3\noom_kill {count}\n"));
            let found = watch.read_victims(&scratch.root(), &runner, &[], UnixTime::from_secs(now)).await;
            assert_eq!((runner.take_calls().len(), found.faults.count, found.is_complete), expected, "{count} {now}");
        }
    }

    #[tokio::test]
    async fn removed_container_stays_one_victim_under_its_name() {
        let (scratch, mut watch, id) = (Scratch::new(), OomWatch::default(), "a".repeat(64));
        let listed = serde_json::json!({"Id": id, "Names": ["/db"], "State": "", "Status": "", "Labels": {}});
        let runner = FakeRunner::new(move |_| ScriptedResult::Output(kill(9, &format!("/docker/{id}"), "java")));
        scratch.put("proc/vmstat", "oom_kill 1\n");
        for containers in [vec![serde_json::from_value(listed).unwrap()], Vec::new()] {
            let found = watch.read_victims(&scratch.root(), &runner, &containers, UnixTime::from_secs(10)).await;
            assert_eq!((found.faults.count, found.faults.first[0].name.as_str()), (1, "java in container db"));
        }
    }

    #[tokio::test]
    async fn kill_is_reported_whatever_the_journal_has_lost() {
        let (scratch, mut watch) = (Scratch::new(), OomWatch::default());
        let mut outputs = [kill(9, "/", "java"), kill(9, "/", "java")].into_iter();
        let runner =
            FakeRunner::new(move |_| ScriptedResult::Output(outputs.next().unwrap_or_else(|| kill(9, "/", "php"))));
        for (count, expected) in [
            (0, ""),
            (1, "java"),
            (1, "java"),
            (300, "php, java"),
            (300, "php, java"),
            (301, "php, java"),
            (301, "a process, php, java"),
        ] {
            scratch.put("proc/vmstat", &format!("oom_kill {count}\n"));
            let found = watch.read_victims(&scratch.root(), &runner, &[], UnixTime::from_secs(10)).await;
            assert_eq!(Vec::from_iter(found.faults.first.iter().map(|fault| fault.name.as_str())).join(", "), expected);
        }
    }
}
