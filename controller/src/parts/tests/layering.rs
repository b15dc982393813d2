//! Each part opens with only the store and the parts before it.

use std::sync::Arc;

use lucia_people::api::host_api::Minutes;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::time::{Clock, ManualClock, UnixTime};
use lucia_proto::files::journal::EventActor;
use lucia_proto::test_support::TestCa;

use super::bench::{Scratch, config};
use crate::bridge::open::QueueEnds;
use crate::parts::foundation::Foundation;
use crate::parts::orders::PartsBelowOrders;
use crate::parts::{
    Audit, AuditedChange, Challenges, Enrollment, Fleet, FleetLabels, JournalStore, Orders, People, Requester,
    Verifier, read_root_certificate,
};
use crate::store::audited::Store;
use crate::store::export::ExportFile;
use crate::store::layout::Layout;
use crate::store::open::SqliteSite;
use crate::store::results::ResultStore;
use crate::store::table::CachedTable;

#[test]
fn each_part_needs_only_the_parts_below_it() {
    let scratch = Scratch::new();
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::at(UnixTime::from_secs(1_795_982_400)));
    std::fs::write(scratch.path().join("root.pem"), TestCa::new(clock.now()).root_pem()).unwrap();
    let config = config(scratch.path(), "");
    let layout = Layout::open(&config).unwrap();
    let challenges = Arc::new(Challenges::new(&[7; 32], config.source_binding, Arc::clone(&clock)));
    let verifier = Arc::new(Verifier::new(read_root_certificate(&config.root_file).unwrap()).unwrap());

    let export = ExportFile::acquire(layout.onboarding, "test").unwrap();
    let site = SqliteSite::open(&config, export, verifier.fleet_id(), clock.now()).unwrap();
    let store = Arc::new(Store::open(site.database).unwrap());
    let journal = Arc::new(JournalStore::new(Arc::clone(&store), site.journal, Some(site.exporter)));
    assert!(journal.is_writable());

    let (queue, owner_queue) = QueueEnds::in_files(layout.queues, None, None).into_queues();
    let owner_queue = Arc::new(owner_queue);
    let audit = Arc::new(Audit::new(Arc::clone(&clock), Arc::clone(&store), Arc::clone(&owner_queue)));
    let act = AuditedChange::new(AuditAction::WindowClosed, None);
    audit.run_audited(&Requester::Operator(0), &act, || Ok(())).unwrap();
    assert_eq!(audit.line_and_byte_counts().lines, 1);

    let foundation = Foundation { clock: Arc::clone(&clock), store, challenges, verifier, journal };
    let fleet = Arc::new(Fleet::open(&foundation).unwrap());
    assert_eq!(fleet.node_lines(clock.now()), []);

    let people = People::open(&foundation, Arc::clone(&audit), Arc::clone(&fleet), Arc::clone(&owner_queue));
    let people = Arc::new(people.unwrap());
    people.tick();
    assert!(people.verified_roster().is_none());

    let enrollment = Enrollment::open(&foundation, Arc::clone(&fleet), config.names.clone(), config.limits, queue);
    let enrollment = Arc::new(enrollment.unwrap());
    enrollment.open_discovery_window(Minutes::new(5).unwrap(), &EventActor::Operator(0)).unwrap();
    assert!(enrollment.onboarding_view().window_expires_at.is_some());

    let unconfirmed = CachedTable::open(&foundation.store).unwrap();
    let labels = Arc::new(FleetLabels::new(Arc::clone(&foundation.journal), Arc::clone(&fleet), unconfirmed));
    let below = PartsBelowOrders { audit, fleet, people, labels, long_polls: Arc::default() };
    let results = Arc::new(ResultStore::open(&foundation.store, config.results).unwrap());
    let orders = Orders::open(&foundation, below, owner_queue, results, config.state_dir.join("copies")).unwrap();
    orders.tick();
    assert_eq!(orders.list_drafts(None).unwrap().drafts, []);
}
