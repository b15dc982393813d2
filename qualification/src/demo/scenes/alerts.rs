//! Changes the address of `web-1` and looks it up in AdGuard Home. Then stops its agent, and reads the alerts from ntfy.

use std::io;
use std::time::Duration;

use super::{on_first_server, show};
use crate::demo::timeline::{Actor, Timeline};
use crate::peers::{PASSWORD, Peers};
use crate::quickstart::{Lab, Quickstart};
use crate::terminal::Terminal;
use crate::wait::wait_every;

const NAME: &str = "web-1.lan.example.org";
const NEW_ADDRESS: &str = "10.73.0.99";
const SHORTEN_DELAYS: &str = "cd /etc; echo 10 >lucia-test-alert-offline; echo 3 | tee lucia-test-alert-recovery lucia-test-address-stable; \
     echo 1 >lucia-test-connector-poll";

pub(super) fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    let on_site = |line: &str| Terminal::open(&fleet.site, "root", line)?.finish();
    let peers = Peers::new(Some(&fleet.site))?;
    let (ntfy, (adguard, dns_port)) = (peers.ntfy()?, peers.adguard()?);
    let topic = format!("{}/servers", ntfy.url);
    for server in fleet.servers.values() {
        Terminal::open(server, "root", "echo 2 >/etc/lucia-test-heartbeat; systemctl restart lucia-node-agent")?
            .finish()?;
    }
    on_site(&format!("{SHORTEN_DELAYS}; apt-get install -y lucia-connector"))?;
    screen.print_entry(
        Actor::Demo,
        "ntfy and AdGuard Home run on the site's host. A node is offline after 10 s here, instead of 10 min.",
    );
    screen.print_entry(Actor::Operator, &on_site(&format!("lucia-connector add ntfy {topic}"))?);
    let settings = format!(
        "[dns]\nadguard = \"{}\"\nuser = \"lucia\"\npassword-file = \"/etc/lucia/adguard.password\"\n\
         domain = \"lan.example.org\"\nnetworks = [\"10.73.0.0/24\"]\n",
        adguard.url
    );
    let path = fleet.site.root().join("etc/lucia/connector.toml");
    std::fs::write(&path, std::fs::read_to_string(&path)? + &settings)?;
    screen.print_entry(Actor::Operator, &format!("$ tail -n 6 /etc/lucia/connector.toml\n{settings}"));
    on_site(&format!(
        "echo '{PASSWORD}' | install -m 640 -g lucia-connector /dev/stdin /etc/lucia/adguard.password; \
         systemctl restart lucia-connector"
    ))?;

    let show_address = |address: &str| {
        wait_until(&format!("{NAME} has {address}"), || Some(()).filter(|()| peers.dig(dns_port, NAME) == address))?;
        screen.print_entry(Actor::Person, &format!("$ dig +short {NAME}\n{address}"));
        io::Result::Ok(())
    };
    show_address("10.73.0.13")?;
    screen.print_entry(Actor::Demo, &format!("The address of web-1 changes to {NEW_ADDRESS}."));
    let change = "set -- $(ip -o -4 address show scope global); ip address del $4 dev $2; ip address add";
    on_first_server(fleet, &format!("{change} {NEW_ADDRESS}/24 dev $2"))?;
    show_address(NEW_ADDRESS)?;

    // The change of address may have silenced the node for long enough to alert.
    let is_calm = || fleet.as_owner("! luciactl alerts | grep -E 'web-1 +offline'").and_then(Terminal::finish).ok();
    wait_until("no alert is open", is_calm)?;
    let earlier = peers.ntfy_messages(&topic)?.len();
    let show_message = |start: &str| {
        let text = |message: &serde_json::Value, key| message.get(key)?.as_str().map(str::to_owned);
        let message = wait_until(&format!("ntfy has {start:?}"), || {
            let messages = peers.ntfy_messages(&topic).ok()?;
            let mut texts = messages.iter().skip(earlier).filter_map(|it| text(it, "title").zip(text(it, "message")));
            texts.find(|(title, _)| title.starts_with(start) && title.ends_with("web-1: offline"))
        });
        message.map(|(title, body)| screen.print_entry(Actor::Person, &format!("From ntfy: {title}\n{body}")))
    };
    screen.print_entry(Actor::Demo, "The agent of web-1 stops.");
    on_first_server(fleet, "systemctl stop lucia-node-agent")?;
    show_message("web-1")?;
    screen.print_entry(Actor::Demo, "It starts again.");
    on_first_server(fleet, "systemctl start lucia-node-agent")?;
    show_message("Resolved after")?;
    show(screen, fleet.as_owner("luciactl alerts")?, &["delivered", "current"])?;
    // Its peers end with this scene.
    on_site("systemctl stop lucia-connector").map(drop)
}

fn wait_until<T>(what: &str, ready: impl FnMut() -> Option<T>) -> io::Result<T> {
    wait_every(Duration::from_millis(500), Duration::from_secs(180), ready)
        .ok_or_else(|| io::Error::other(format!("timed out waiting until {what}")))
}
