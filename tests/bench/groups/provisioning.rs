//! How long provisioning takes: one container node with the real units, and many machines with a trivial helper.

use std::fs;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use lucia_agent::join::admission::Token;
use lucia_qualification::packages::Suite;
use lucia_qualification::provisioning::{install_package, set_up_site};
use lucia_tests::provisioning::{SIGNING_SEED, install_provision, issuer_and_token, serve_helper, write_file};
use lucia_tests::sim::Failure;
use tokio::time::{Instant, timeout};

use super::ContainerFleet;
use super::tokens::{join, prepare_server};
use crate::figures::{Figures, Goal};
use crate::fleet::Driver;
use crate::signer::Signer;
use crate::size::Size;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let count = size.count(500);
    let seconds = Driver::enrolled(bin, 0)?.drive(move |runtime, fleet| {
        let (dir, (issuer, token)) = (fleet.site.dir.path().to_owned(), issuer_and_token()?);
        write_file(&dir.join("helper"), "#!/bin/sh\necho '{}'\n", 0o755)?;
        write_file(&dir.join("seed"), SIGNING_SEED, 0o600)?;
        let settings = fs::read_to_string(dir.join("worker.toml"))? + &serve_helper(&dir)?;
        fs::write(
            dir.join("worker.toml"),
            format!("{settings}ed25519 = true\njwt-signing-key = {:?}\n", dir.join("seed")),
        )?;
        fleet.restart_worker()?;
        runtime.block_on(async {
            Signer::approved(fleet).await?.create_join_token(&fleet.site, count, Some(issuer)).await?;
            let roots = (0..count).map(|number| prepare_server(&fleet.site, number)).collect::<Result<Vec<_>, _>>()?;
            roots.iter().try_for_each(|root| install_provision(root.path(), &fleet.site.bin))?;
            let began = Instant::now();
            let joins = join_all(roots.iter().map(|root| join(root, Token::Provisioning(&token))));
            timeout(Duration::from_secs(900), joins).await?.into_iter().collect::<Result<(), _>>()?;
            let seconds = began.elapsed().as_secs_f64();
            roots
                .iter()
                .try_for_each(|root| root.path().join("credentials/current/server.jwt").metadata().map(drop))?;
            Ok(seconds)
        })
    })?;
    let what = format!("{count} machines behind one address, until all have certificates and server JWTs");
    figures.add(&what, seconds, "s", Goal::AtMost(120.0));
    // `make test-system` has the guide for this.
    if size == Size::Tiny { Ok(()) } else { measure_one_server(bin, figures) }
}

fn measure_one_server(bin: &Path, figures: &mut Figures) -> Result<(), Failure> {
    let Some(ContainerFleet { fleet, lab, .. }) = &ContainerFleet::start(bin, figures, "provisioning on a node")?
    else {
        return Ok(());
    };
    let server = lab.boot("edge-1", 20, Suite::Trixie)?;
    set_up_site(fleet)?;
    fleet.sign("luciactl join-token create images --issuer ~/issuer.pub")?.finish()?;
    let (join, began) = (install_package(fleet, &server)?, Instant::now());
    server.shell(&format!("{join} && lucia-node-provision status"))?;
    figures.add(
        "from join to managed with a server JWT, real agent",
        began.elapsed().as_secs_f64(),
        "s",
        Goal::AtMost(15.0),
    );
    Ok(())
}
