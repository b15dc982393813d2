//! Runs a script on all servers while another one runs, and then stops that one.

use std::io;

use lucia_proto::pki::key::VerificationCode;

use super::show;
use crate::demo::timeline::{Actor, Timeline, now};
use crate::quickstart::{Lab, Quickstart};
use crate::terminal::Terminal;

pub(super) fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    let receipt = show(screen, fleet.sign("luciactl exec --all --no-wait -c 'echo started; exec sleep 600'")?, &[])?;
    let code = receipt.split_whitespace().find(|word| word.parse::<VerificationCode>().is_ok()).unwrap_or_default();
    for server in fleet.servers.values() {
        Terminal::open(server, "root", "until pgrep -fx 'sleep 600'; do sleep 0.1; done")?.finish()?;
    }

    let (terminal, signed) = (fleet.sign("luciactl exec --all -c 'hostname; uptime'")?, now());
    show(screen, terminal, &["load average"])?;
    screen.print_entry(Actor::Demo, &format!("All results arrived {:.2?} after the signature.", signed.elapsed()));

    show(screen, fleet.sign(&format!("luciactl orders stop {code}"))?, &[])?;
    let result = fleet.as_owner(&format!("luciactl orders result {code} --wait; test $? = 1"))?;
    show(screen, result, &["started", "stopped"]).map(drop)
}
