//! A colleague restarts a service on `web-1` and is refused on `db-1`. A new CI runner deploys its stack, and nothing else.

use std::{fs, io};

use super::{on_first_server, show, stacks};
use crate::demo::timeline::{Actor, Timeline};
use crate::guide::block_text;
use crate::packages::Suite;
use crate::quickstart::{Lab, PASSPHRASE, Quickstart, URL};
use crate::terminal::Terminal;
use crate::workspace;

const START_SERVICE: &str =
    "printf '[Service]\\nExecStart=sleep infinity\\n' >/etc/systemd/system/cart.service; systemctl start cart";

pub(super) fn play(lab: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    fleet.sign("luciactl join-token create db --names db-1 --to ~/db.token")?.finish()?;
    let database = lab.boot("db-1", 31, Suite::Trixie)?;
    fs::copy(fleet.laptop.root().join("home/alice/db.token"), database.root().join("root/token"))?;
    let join =
        "sh /srv/lucia/add-repository; apt install -y lucia-node-agent; lucia-node-agent join --token-file /root/token";
    Terminal::open(&database, "root", &format!("set -e; {START_SERVICE}; {join}"))?.finish()?;
    on_first_server(fleet, START_SERVICE)?;
    restart_as_colleague(fleet, screen)?;
    deploy_as_runner(fleet, screen)?;
    fleet.as_owner("luciactl nodes remove db-1 --yes")?.finish().map(drop)
}

fn restart_as_colleague(fleet: &Quickstart, screen: &Timeline) -> io::Result<()> {
    fleet.laptop.shell("useradd --create-home carol")?;
    let as_carol = |line: &str| Terminal::open_with_passphrase(&fleet.laptop, "carol", line, Some(PASSPHRASE));
    let mut login = as_carol(&format!("luciactl login {URL} --name carol --root-sha256 {}", fleet.root_sha256))?;
    login.read_until("Repeat it: ")?;
    login.answer(PASSPHRASE)?;
    let fingerprint = login.read_fingerprint("fingerprint ")?;
    let mut approve = Terminal::open(&fleet.site, "root", block_text("permissions.md#add-a-colleague")?.trim())?;
    approve.read_until("(Enter to skip): ")?;
    approve.answer(&fingerprint)?;
    screen.print_entry(Actor::Worker, &approve.finish()?);
    login.finish()?;

    screen.print_entry(Actor::Demo, "Now carol types, on her own computer.");
    show(screen, as_carol("luciactl restart web-1 --service cart --yes")?, &["done"])?;
    show(screen, as_carol("luciactl logs web-1 cart -n 2")?, &["cart.service"])?;
    let refused = "no rule that allows restart-service:cart.service on db-1";
    show(screen, as_carol("! luciactl restart db-1 --service cart --yes")?, &[refused])?;
    show(screen, as_carol("! luciactl logs db-1 cart")?, &["Your rules do not allow this"]).map(drop)
}

fn deploy_as_runner(fleet: &Quickstart, screen: &Timeline) -> io::Result<()> {
    stacks::install_docker_once(fleet, screen)?;
    on_first_server(fleet, "docker images -q localhost:5000/shop | xargs -r docker rmi -f")?;
    stacks::push_image(fleet, "trap exit TERM; sleep 3600 & wait")?;
    fleet.as_owner("luciactl nodes label web-1 env=prod")?.finish()?;
    let create = format!("cd; {}", block_text("permissions.md#give-ci-a-key")?.trim());
    screen.print_entry(Actor::Worker, &Terminal::open(&fleet.site, "root", &create)?.finish()?);
    fleet
        .site
        .shell("timeout 60 sh -c 'until luciactl account owners 2>&1 | grep -q stack:shop; do sleep 0.2; done'")?;
    fleet.laptop.shell("useradd --create-home runner")?;
    fs::copy(fleet.site.root().join("root/ci.key"), fleet.laptop.root().join("root/ci.key"))?;

    screen.print_entry(Actor::Demo, "Each of these jobs has the key in LUCIACTL_KEY, an empty home, and no terminal.");
    let job = |line: &str, expected: &str| {
        let script = format!("export HOME=$(mktemp -d); ({}); cd; {line}", stacks::WRITE_STACK.to_owned() + "\n");
        fs::write(fleet.laptop.root().join("home/runner/job"), script)?;
        let run = "LUCIACTL_KEY=$(cat /root/ci.key) setsid -w runuser -u runner -- sh /home/runner/job </dev/null 2>&1";
        let text = fleet.laptop.shell(run)?;
        screen.print_entry(Actor::Person, &format!("$ {line}\n{text}"));
        let is_shown = text.split_whitespace().collect::<Vec<_>>().join(" ").contains(expected);
        is_shown
            .then_some(())
            .ok_or_else(|| io::Error::other(format!("{expected:?} is missing from the output:\n{text}")))
    };
    let workflow = fs::read_to_string(workspace().join("docs/examples/github-deploy.yml"))?;
    let deploy =
        workflow.lines().find_map(|line| line.trim().strip_prefix("- run: ")).ok_or(io::ErrorKind::NotFound)?;
    job(deploy, "healthy")?;
    // The second job can read what the first one deployed.
    job(&format!("echo GREETING=hi >shop/.env; {deploy}"), ".env")?;
    job("! luciactl stack deploy shop --name other --node web-1 --yes", "no rule that allows stack:other on web-1")?;
    job("! luciactl stack stop shop --node db-1 --yes", "db-1")?;
    job("! luciactl exec web-1 -c id --yes", "no rule that allows exec")?;
    fleet.sign("luciactl stack remove shop")?.finish().map(drop)
}
