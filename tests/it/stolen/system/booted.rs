//! The same thief against a node with a real systemd, which would run whatever the agent let through.

use std::fs::File;

use lucia_proto::base::ids::RequestId;
use lucia_proto::node::logs::LogPage;
use lucia_proto::node::queries::{QueryAnswer, QueryKind, QueryRefusal};
use lucia_proto::orders::Exec;
use lucia_qualification::node::Node;
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::quickstart::Lab;
use nix::sched::{CloneFlags, setns};

use super::*;

/// Every file that the agent or a job could leave, except those that change by themselves.
const FIND: &str = "find / /run /tmp -xdev \\( -path /var/log -o -path /run/log -o -path /run/systemd -o -path /srv/lucia \
    -o -name 'systemd-private-*' -o -name '*status.json*' -o -name '*starts.json*' -o -name .lease \\) -prune \
    -o -type d -print -o -printf '%p %s %T@\\n' | sort";
/// Every unit of Lucia that PID 1 has logged. The watcher is among them because each boot skips it.
const UNITS: &str = "journalctl --sync; journalctl --field UNIT | grep 'lucia.*service' | sort";

struct BootedMachine<'a> {
    machine: JailedMachine<'a>,
    node: Node,
}

impl<'a> BootedMachine<'a> {
    /// Moves a machine that has joined into a container, and its thief onto that one's loopback.
    fn boot(mut machine: JailedMachine<'a>, lab: &Lab, suite: Suite) -> Self {
        let mut spec = lab.spec(machine.node.hostname.as_str(), 1, suite).unwrap();
        fs::copy(machine.jail.path("etc/machine-id"), spec.upper.join("root/etc/machine-id")).unwrap();
        spec.extra_bind.push((machine.jail.root().to_owned(), "/mnt".into()));
        let (node, disk) = (Node::boot(spec).unwrap(), machine.story.disk.clone());
        let network = File::open(format!("/proc/{}/ns/net", node.leader_pid())).unwrap();
        let inside = move || setns(network, CloneFlags::CLONE_NEWNET).map(|()| Thief::start(&disk).unwrap());
        let former = std::mem::replace(&mut machine.thief, std::thread::spawn(inside).join().unwrap().unwrap());
        let booted = Self { machine, node };
        booted.sh(&format!(
            "sh /srv/lucia/add-repository && apt-get install -y lucia-node-agent && systemctl stop '*.timer' && cd /mnt \
             && cp -a --parents etc/lucia var/lib/lucia/agent / && sed -i s/{}/{}/ /etc/lucia/agent.toml",
            former.address, booted.machine.thief.address
        ));
        booted.machine.thief.answer_requests(json!({"wake": true, "asks": []}));
        booted
    }

    fn sh(&self, line: &str) -> String {
        let output = self.node.exec(&["sh", "-c", line]).unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Plays a plan until the node reports an outcome of this order, and returns its refusal.
    fn outcome(
        &self,
        order: &SignedOrder,
        mut plan: impl FnMut(&Heartbeat) -> Value + Send + 'static,
    ) -> Option<OrderCode> {
        let ((sender, outcomes), id, mut offered) = (std::sync::mpsc::channel(), order.id(), false);
        self.machine.thief.set_plan(move |beat| {
            let outcome = beat
                .orders
                .iter()
                .flat_map(|orders| &orders.outcomes)
                .find(|outcome| offered && outcome.order_id == id);
            let _ = outcome.map(|outcome| sender.send(outcome.refused));
            offered = true;
            plan(beat)
        });
        self.sh("systemctl start lucia-node-agent");
        until(|| outcomes.try_recv().ok()).unwrap_or_else(|| panic!("{}", self.sh("journalctl -n 30")))
    }

    fn query(&self, kind: &str, body: &Value) -> QueryAnswer {
        let thief = &self.machine.thief;
        let id = RequestId::from_random((thief.results().len() as u128).to_be_bytes());
        thief.answer_requests(json!({"wake": true, "asks": [{"id": id, "kind": kind, "body": body.to_string()}]}));
        until(|| thief.results().iter().flat_map(|body| body.answers.iter()).find(|answer| answer.id == id).cloned())
            .unwrap()
    }

    /// Every deceit with every kind that runs or stops something.
    fn refuses_orders(&self, done: &SignedOrder, old: &SignedRoster) {
        for (serial, kind) in
            (30..).zip(executed_kinds(Actor::Node).filter(|kind| kind.is_job() || *kind == OrderKind::ExecStop))
        {
            for (act, want) in
                Attack::ALL.iter().filter_map(|act| Some((*act, act.expected_outcome(Actor::Node, kind)?)))
            {
                if act == Attack::NoTime {
                    self.sh("systemctl stop lucia-node-agent");
                }
                let order = self.machine.aim(kind, done, serial).order(act);
                let refused = self.outcome(&order, self.machine.plan(act, &order, old));
                assert_eq!(refused.map_or(Expected::Nothing, Expected::Refused), want, "{kind:?} {act:?}");
            }
        }
    }

    /// With one log listed, no other can be read by any spelling or with a position taken from it.
    fn shows_only_listed_logs(&self) {
        self.sh("sed -i 's/^logs = .*/logs = [\"open\", \"container:open\"]/' /etc/lucia/agent-policy.toml \
            && systemd-run --wait -u closed echo secret && systemd-run --wait -u open echo public && journalctl --sync");
        for source in [
            "journal",
            "kernel",
            "closed.service",
            "*.service",
            "open.service closed.service",
            "open.socket",
            "system.slice",
            "container:open.service",
            "container:ope",
            "container:open/../closed",
        ] {
            let answer = self.query("logs", &json!({"source": source, "lines": 9}));
            assert_eq!((answer.refused, answer.body), (Some(QueryRefusal::Forbidden), None), "{source}");
        }
        let cursor = self.sh("journalctl -u closed -o export | sed -n '1s/__CURSOR=//p'");
        let answer = self.query("logs", &json!({"source": "open.service", "lines": 99, "position": cursor.trim()}));
        let lines = format!("{:?}", serde_json::from_str::<LogPage>(&answer.body.unwrap()).unwrap().lines());
        assert!(lines.contains("public") && !lines.contains("secret"), "{lines}");
    }

    fn refuses_queries(&self, done: &SignedOrder) {
        for (kind, body, refused) in [
            ("exec-status", json!({"order": done.id()}), None),
            ("exec-status", json!({"order": "../node.key"}), Some(QueryRefusal::Malformed)),
            ("exec-status", json!({"order": done.id(), "command": "id"}), Some(QueryRefusal::Malformed)),
            ("exec", json!({"interpreter": "sh", "script": "aWQ=", "timeoutSeconds": 1}), Some(QueryRefusal::Unknown)),
            ("install-updates", json!({"scope": "all", "heldToo": true}), Some(QueryRefusal::Unknown)),
            ("check-updates", json!({"packages": ["-oDPkg::Pre-Invoke::=id"]}), Some(QueryRefusal::Malformed)),
            ("services", json!({}), None),
            ("services", json!({"unit": "*"}), Some(QueryRefusal::Malformed)),
            ("containers", json!({}), None),
            ("containers", json!({"path": "/containers/a/kill"}), Some(QueryRefusal::Malformed)),
            ("top", json!({"pid": 1}), Some(QueryRefusal::Malformed)),
            ("logs", json!({"source": "ssh.service", "lines": 9}), None),
            ("logs", json!({"source": "ssh.service", "lines": 5001}), Some(QueryRefusal::Malformed)),
            ("restart", json!({"anyway": true}), Some(QueryRefusal::Unknown)),
        ] {
            let answer = self.query(kind, &body);
            assert_eq!((answer.refused, answer.body.is_some()), (refused, refused.is_none()), "{kind} {body}");
        }
    }
}

fn run_suite(suite: Suite) {
    let name = format!("stolen-{suite:?}");
    let story = StolenFleet::begin(&name, Access::Disk);
    let machine = JailedMachine::create(&story, 7);
    machine.join();
    let old = story.roster();
    story.remove_carol();
    let new = story.roster();
    let lab = Lab::new(
        &story.bin.join("lucia-qualification"),
        &story.path("lab"),
        &packages::repository(&story.bin).unwrap(),
    )
    .unwrap();
    let booted = BootedMachine::boot(machine, &lab, suite);
    let machine = &booted.machine;

    // The control: what alice signed does leave a file and a unit.
    let Body::Exec(exec) = body(OrderKind::Exec, &machine.node, story.now, SSH_KEY) else { unreachable!() };
    let done = machine.order_of(&Body::Exec(Exec { timeout_seconds: 30, ..exec }), 3);
    assert_eq!(booted.outcome(&done, machine.honest_relay(Some(&done), Some(&new))), None);
    until(|| machine.thief.results().iter().any(|body| !body.results.is_empty()).then_some(())).unwrap();
    until(|| booted.sh("ls /var/lib/lucia/agent/jobs; find /run -name 'lucia-exec*'").is_empty().then_some(()))
        .unwrap();
    booted.outcome(&done, machine.honest_relay(Some(&done), None));
    let files = booted.sh(FIND);
    assert!(files.contains("/etc/ran 4 "));

    booted.refuses_orders(&done, &old);
    booted.refuses_queries(&done);
    let after = booted.sh(FIND);
    assert!(after == files, "{:?}", after.lines().zip(files.lines()).find(|(after, before)| after != before));
    booted.shows_only_listed_logs();
    for kind in QueryKind::ALL {
        let body = match kind {
            QueryKind::ExecStatus => json!({"order": done.id()}),
            QueryKind::Logs => json!({"source": "open.service", "lines": 9}),
            QueryKind::CheckUpdates | QueryKind::Services | QueryKind::Containers | QueryKind::Top => json!({}),
        };
        booted.sh(&format!("lucia-node-agent policy forbid {}", kind.as_str()));
        let answer = booted.query(kind.as_str(), &body);
        assert_eq!((answer.refused, answer.body), (Some(QueryRefusal::Forbidden), None), "{kind:?}");
    }
    assert_eq!(
        booted.sh(UNITS),
        format!(
            "lucia-agent-watch.service\nlucia-exec-{}.service\nlucia-node-agent.service\n",
            done.id().verification_code()
        )
    );
}

#[test]
fn a_hostile_controller_leaves_no_file_and_no_unit() {
    std::thread::scope(|scope| {
        for suite in rounds(vec![Suite::Trixie], vec![Suite::Bookworm, Suite::Trixie]) {
            scope.spawn(move || run_suite(suite));
        }
    });
}
