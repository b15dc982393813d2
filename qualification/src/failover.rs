//! A site with two controllers and PostgreSQL, set up by typing the commands of `docs/high-availability.md`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_people::api::failover::{ControllerRole, FailoverView};
use lucia_people::api::host_api::StatusView;

use crate::demo::timeline::{Actor, Timeline};
use crate::guide::block_text;
use crate::node::Node;
use crate::packages::Suite;
use crate::preflight::MissingPrerequisite;
use crate::program::Program;
use crate::quickstart::{Lab, Quickstart, abridged};
use crate::terminal::Terminal;
use crate::wait::wait_every;

/// The standby's address.
pub const STANDBY_ADDRESS: &str = "10.73.0.51";
/// The address of the database's host.
pub const DATABASE_ADDRESS: &str = "10.73.0.50";

const POSTGRES: &str = "/usr/lib/postgresql";
const PASSWORD: &str = "database password";
const COPIED_FILES: [&str; 4] = ["controller.toml", "root.pem", "database-password", "database-ca.pem"];

/// Runs on this machine, and gives the machine at `$1` the libraries of PostgreSQL that it lacks.
const LEND_LIBRARIES: &str = r#"for library in $(ldd "$2/postgres" "$2/psql" | awk '$2 == "=>" {print $3}' | sort -u); do
  [ -e "$1/usr${library#/usr}" ] || cp -L "$library" "$1/usr/local/lib"
done"#;

/// Does what Debian's package would, and allows only TLS with a password from the network.
const START_POSTGRES: &str = r#"set -e; ldconfig; useradd --system --create-home postgres; cd /home/postgres
runuser -u postgres -- initdb --no-sync --locale=C --pgdata data
new="openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
$new -subj /CN=database-ca -addext basicConstraints=critical,CA:TRUE -keyout ca.key -out ca.pem
$new -subj /CN=db -addext subjectAltName=DNS:db.example.com -CA ca.pem -CAkey ca.key -keyout data/server.key -out data/server.crt
printf 'local all all peer\nhostssl lucia lucia all scram-sha-256\n' >data/pg_hba.conf
printf "listen_addresses = '*'\nssl = on\nfsync = off\nshared_buffers = 16MB\n" >>data/postgresql.conf
chown -R postgres data
systemd-run --unit postgresql --uid postgres -p Type=notify -p RuntimeDirectory=postgresql /usr/bin/postgres -D "$PWD/data""#;

/// Returns the directory of the newest PostgreSQL's programs on this machine.
pub fn find_postgres() -> Result<PathBuf, MissingPrerequisite> {
    let versions = fs::read_dir(POSTGRES).into_iter().flatten().flatten().map(|version| version.path().join("bin"));
    let missing = || MissingPrerequisite { what: "PostgreSQL is missing".to_owned(), hint: "make setup".to_owned() };
    versions.filter(|dir| dir.join("postgres").is_file()).max().ok_or_else(missing)
}

/// The machines that the guide adds to a site.
#[derive(Debug)]
pub struct FailoverSite {
    /// Runs PostgreSQL as `db.example.com`.
    pub database: Node,
    /// Runs the second controller.
    pub standby: Node,
    /// The names of the guide's blocks that were followed.
    pub followed_blocks: Vec<&'static str>,
}

/// Follows the guide, and remembers which blocks it has read.
struct GuideReader<'a> {
    screen: &'a Timeline,
    blocks: Vec<&'static str>,
}

impl GuideReader<'_> {
    fn read(&mut self, name: &'static str) -> io::Result<String> {
        self.blocks.push(name);
        block_text(name)
    }

    /// Types each line as root, and returns the last one's screen.
    fn type_lines(&self, node: &Node, lines: &str) -> io::Result<String> {
        let mut shown = String::new();
        for line in lines.lines() {
            let mut terminal = Terminal::open(node, "root", line)?;
            while terminal.read_until_any(&["for new role: ", "Enter it again: "])?.is_some() {
                terminal.answer(PASSWORD)?;
            }
            shown = terminal.finish()?;
            self.screen.print_entry(Actor::Operator, abridged(&shown));
        }
        Ok(shown)
    }

    fn type_block(&mut self, node: &Node, name: &'static str) -> io::Result<()> {
        let lines = self.read(name)?;
        self.type_lines(node, &lines).map(drop)
    }
}

impl FailoverSite {
    /// Moves the site to PostgreSQL, and returns once a standby is ready. The site then needs these machines.
    pub fn set_up(lab: &Lab, fleet: &Quickstart, screen: &Timeline) -> io::Result<Self> {
        let (site, mut reader) = (&fleet.site, GuideReader { screen, blocks: Vec::new() });
        screen.print_entry(Actor::Demo, "A new machine, db.example.com, runs PostgreSQL with TLS.");
        let (database, standby) = (boot_database(lab)?, lab.boot("spare", 41, Suite::Trixie)?);
        reader.type_block(&database, "high-availability.md#create-the-database")?;
        for host in [site, &standby] {
            host.shell(&format!("echo {DATABASE_ADDRESS} db.example.com >>/etc/hosts"))?;
        }

        screen.print_entry(Actor::Demo, "The site moves there.");
        write_as_root(site, "database-password", &format!("{PASSWORD}\n"))?;
        write_as_root(site, "database-ca.pem", &database.shell("cat /home/postgres/ca.pem")?)?;
        let store = format!("\n[store]\n{}", reader.read("high-availability.md#move-the-site-to-postgresql")?);
        let settings = site.root().join("etc/lucia/controller.toml");
        fs::write(&settings, fs::read_to_string(&settings)?.replace("\n[store]\n", &store))?;
        reader.type_block(site, "high-availability.md#move-the-site-to-postgresql/2")?;

        screen.print_entry(Actor::Demo, "Another machine, spare, gets a controller and the site's settings.");
        standby.shell("sh /srv/lucia/add-repository")?;
        reader.type_block(&standby, "high-availability.md#add-a-standby")?;
        for file in COPIED_FILES {
            write_as_root(&standby, file, &site.shell(&format!("cat /etc/lucia/{file}"))?)?;
        }
        reader.type_block(&standby, "high-availability.md#add-a-standby/2")?;

        let print_fingerprint = reader.read("high-availability.md#approve-each-controller")?;
        let approve = reader.read("high-availability.md#approve-each-controller/2")?;
        for host in [site, &standby] {
            let shown = reader.type_lines(host, &print_fingerprint)?;
            let (name, hex) = shown.lines().last().and_then(|line| line.split_once("  ")).unwrap_or_default();
            reader.type_lines(site, &approve.replace("ctl-b", name).replace("HEX", hex))?;
        }

        screen.print_entry(Actor::Demo, "controller.example.org gets the standby's address too.");
        for machine in fleet.servers.values().chain([&fleet.laptop]) {
            machine.shell(&format!("echo {STANDBY_ADDRESS} controller.example.org >>/etc/hosts"))?;
        }
        let added = Self { database, standby, followed_blocks: reader.blocks };
        added.wait_until_ready(fleet)?;
        Ok(added)
    }

    /// Waits until the relay and a standby are ready. Returns the active controller's host, and then the other one.
    pub fn wait_until_ready<'a>(&'a self, fleet: &'a Quickstart) -> io::Result<(&'a Node, &'a Node)> {
        let is_ready = |view: FailoverView| {
            view.relay_problem.is_none() && view.controllers.iter().any(|one| one.role == ControllerRole::Standby)
        };
        let orders = [(&fleet.site, &self.standby), (&self.standby, &fleet.site)];
        let find = || orders.into_iter().find(|(active, _)| read_status(active).is_some_and(is_ready));
        wait_every(Duration::from_millis(250), Duration::from_secs(90), find).ok_or_else(|| {
            let log = |host: &Node| host.shell("journalctl -n 30 -u 'lucia-*'").unwrap_or_default();
            io::Error::other(format!("no standby is ready:\n{}\n{}", log(&fleet.site), log(&self.standby)))
        })
    }
}

/// Asks the controller on this host, which answers only while it is active.
fn read_status(host: &Node) -> Option<FailoverView> {
    serde_json::from_str::<StatusView>(&host.shell("luciactl --json status").ok()?).ok()?.failover
}

/// Creates a file in `/etc/lucia` that only root can read, as a careful operator's umask would.
fn write_as_root(host: &Node, file: &str, text: &str) -> io::Result<()> {
    host.shell(&format!("install -m 600 /dev/null /etc/lucia/{file}"))?;
    fs::write(host.root().join("etc/lucia").join(file), text)
}

/// The machines reach no mirror, so this one borrows PostgreSQL. It runs Debian 12, as this machine must for the tests.
fn boot_database(lab: &Lab) -> io::Result<Node> {
    let programs = find_postgres().map_err(io::Error::other)?;
    let mut spec = lab.spec("db", 40, Suite::Bookworm)?;
    spec.extra_bind.extend([POSTGRES, "/usr/share/postgresql"].map(|dir| (dir.into(), dir.into())));
    let host = Node::boot(spec).map_err(io::Error::other)?;
    lend_libraries(&host, &programs)?;
    host.shell(&format!("ln -s {}/* /usr/bin\n{START_POSTGRES}", programs.display()))?;
    Ok(host)
}

fn lend_libraries(host: &Node, programs: &Path) -> io::Result<()> {
    let mut shell = Program::Built("sh".into()).command();
    let status = shell.args(["-ec", LEND_LIBRARIES, "sh"]).arg(host.root()).arg(programs).status()?;
    if status.success() { Ok(()) } else { Err(io::Error::other("cannot copy the libraries of PostgreSQL")) }
}
