//! How long servers take to join with a token: one on a container node, and many behind one address.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lucia_agent::client::clock::ServerClock;
use lucia_agent::client::config::TrustConfig;
use lucia_agent::client::{Client, tls, tls::TlsTransport};
use lucia_agent::host::root::Root;
use lucia_agent::host::state::StateDir;
use lucia_agent::identity::key;
use lucia_agent::join::admission::{JoinRun, Token};
use lucia_agent::join::plan::{JoinChoices, JoinPlan};
use lucia_daemon::clock::SystemClock;
use lucia_proto::node::agent::KeyStorage;
use lucia_qualification::packages::Suite;
use lucia_tests::programs::{CONTROLLER_NAME, Site, run};
use lucia_tests::sim::Failure;
use tokio::time::{Instant, timeout};

use super::ContainerFleet;
use crate::figures::{Figures, Goal};
use crate::fleet::Driver;
use crate::signer::Signer;
use crate::size::Size;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let count = size.count(100);
    let seconds = Driver::enrolled(bin, 0)?.drive(move |runtime, fleet| {
        runtime.block_on(async {
            fleet.site.ctl(&["machines", "close"])?;
            let token = Signer::approved(fleet).await?.create_join_token(&fleet.site, count, None).await?;
            let roots = (0..count).map(|number| prepare_server(&fleet.site, number)).collect::<Result<Vec<_>, _>>()?;
            let began = Instant::now();
            let joins = join_all(roots.iter().map(|root| join(root, Token::Join(&token))));
            timeout(Duration::from_secs(600), joins).await?.into_iter().collect::<Result<(), _>>()?;
            Ok(began.elapsed().as_secs_f64())
        })
    })?;
    figures.add(
        &format!("{count} machines behind one address, until all have certificates"),
        seconds,
        "s",
        Goal::AtMost(120.0),
    );
    // `make test-system` has the guide for this.
    if size == Size::Tiny { Ok(()) } else { measure_one_server(bin, figures) }
}

/// Returns the file system of a server that has the agent's settings.
pub(super) fn prepare_server(site: &Site, number: u32) -> Result<Root, Failure> {
    let (fixture, dir) = (
        concat!(env!("CARGO_MANIFEST_DIR"), "/../agent/tests/fixtures/firecracker-guest"),
        site.file(&format!("web-{number}")),
    );
    run(Path::new("cp"), &["-r", "--no-preserve=mode", fixture, &dir])?;
    let settings = format!("controller-url = \"https://{}\"\ncontroller-name = \"{CONTROLLER_NAME}\"\n", site.address);
    for (path, text) in [
        ("etc/hostname", format!("web-{number}")),
        ("etc/machine-id", format!("{:032x}", number + 1)),
        ("proc/sys/kernel/random/boot_id", format!("00000001-0000-4000-8000-{number:012x}")),
        ("etc/lucia/agent.toml", settings),
        ("etc/lucia/root.pem", site.root_pem()?),
    ] {
        let file = Path::new(&dir).join(path);
        std::fs::create_dir_all(file.parent().ok_or("no directory")?)?;
        std::fs::write(file, text)?;
    }
    Ok(Root::at(Path::new(&dir)))
}

/// Runs the agent's own `join`, up to where it would start the service.
pub(super) async fn join(root: &Root, token: Token<'_>) -> Result<(), Failure> {
    let (trust, mut state) = (TrustConfig::load(root)?, StateDir::lock(root, "join")?);
    let key = Arc::new(key::load_or_generate(&mut state, KeyStorage::File)?);
    let transport = TlsTransport::new(&trust.config, &tls::client_config(&trust.root, root)?)?;
    let client = &mut Client::new(transport, key, Arc::new(SystemClock), Arc::new(ServerClock::new()));
    let plan = &JoinPlan::new(root, &JoinChoices::default(), None)?;
    let joining = JoinRun { root, state: &state, client, trusted: &trust.root, plan, token: Some(token) };
    joining.run(|_| {}).await?;
    Ok(())
}

fn measure_one_server(bin: &Path, figures: &mut Figures) -> Result<(), Failure> {
    let Some(ContainerFleet { fleet, lab, .. }) = &ContainerFleet::start(bin, figures, "a join on a node")? else {
        return Ok(());
    };
    let server = lab.boot("web-2", 20, Suite::Trixie)?;
    server.shell("sh /srv/lucia/add-repository && apt-get install -y lucia-node-agent")?;
    fleet.sign("luciactl join-token create web >~/token")?.finish()?;
    std::fs::write(server.root().join("root/token"), fleet.laptop.shell("cat /home/alice/token")?)?;
    let began = Instant::now();
    server.shell("lucia-node-agent join --token-file /root/token")?;
    figures.add("from join to managed, real agent", began.elapsed().as_secs_f64(), "s", Goal::AtMost(10.0));
    Ok(())
}
