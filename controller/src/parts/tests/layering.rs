//! Each part opens with only its own directory and the parts before it.

use std::sync::Arc;

use lucia_people::host_api::Minutes;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::time::{Clock, ManualClock, UnixTime};
use lucia_proto::files::journal::EventActor;
use lucia_proto::test_support::TestCa;

use super::bench::{Scratch, config};
use crate::bridge::owners::OwnerQueue;
use crate::bridge::queue::EnrollmentQueue;
use crate::parts::foundation::Foundation;
use crate::parts::orders::PartsBelowOrders;
use crate::parts::people::PeopleDirs;
use crate::parts::{
    Audit, AuditedChange, Challenges, Enrollment, Fleet, JournalStore, Orders, People, Requester, Verifier,
    read_root_certificate,
};
use crate::store::audit_log::AuditLog;
use crate::store::drafts::OrderFiles;
use crate::store::journal_file::JournalFile;
use crate::store::layout::Layout;
use crate::store::records::RecordFiles;
use crate::store::results::ResultFiles;
use crate::store::table::FileTable;

// spec: PA-400
#[test]
fn each_part_needs_only_the_parts_below_it() {
    let scratch = Scratch::new();
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::at(UnixTime::from_secs(1_795_982_400)));
    std::fs::write(scratch.path().join("root.pem"), TestCa::new(clock.now()).root_pem()).unwrap();
    let config = config(scratch.path(), "");
    let layout = Layout::open(&config).unwrap();
    let challenges = Arc::new(Challenges::new(&[7; 32], config.source_binding, Arc::clone(&clock)));
    let verifier = Arc::new(Verifier::new(read_root_certificate(&config.root_file).unwrap()).unwrap());

    let (file, journal) = JournalFile::open(layout.onboarding).unwrap();
    let journal = Arc::new(JournalStore::new(file, journal));
    assert!(journal.owns_lease() && journal.is_writable());

    let owner_queue = Arc::new(OwnerQueue::new(layout.owner_requests, layout.owner_responses));
    let log = AuditLog::open(layout.audit, clock.now()).unwrap();
    let records = RecordFiles::new(layout.identities);
    let audit =
        Arc::new(Audit::new(Arc::clone(&clock), Arc::clone(&journal), Arc::clone(&owner_queue), log, records.clone()));
    let act = AuditedChange::new(AuditAction::WindowClosed, None);
    audit.run_audited(&Requester::Operator(0), &act, || Ok(())).unwrap();
    assert_eq!(audit.line_and_byte_counts().lines, 1);

    let foundation = Foundation { clock: Arc::clone(&clock), challenges, verifier, journal };
    let fleet = Arc::new(Fleet::open(&foundation, records).unwrap());
    assert_eq!(fleet.node_lines(clock.now()), []);

    let dir = Arc::new(layout.orders);
    let dirs = PeopleDirs {
        orders: Arc::clone(&dir),
        passkeys: layout.passkeys,
        tokens: layout.tokens,
        addresses: layout.addresses,
    };
    let people = People::open(&foundation, Arc::clone(&audit), Arc::clone(&fleet), Arc::clone(&owner_queue), dirs);
    let people = Arc::new(people.unwrap());
    people.tick();
    assert!(people.verified_roster().is_none());

    let queue = EnrollmentQueue::new(layout.requests, layout.removals, layout.responses);
    let enrollment = Enrollment::open(&foundation, Arc::clone(&fleet), config.names.clone(), config.limits, queue);
    let enrollment = Arc::new(enrollment.unwrap());
    enrollment.open_discovery_window(Minutes::new(5).unwrap(), &EventActor::Operator(0)).unwrap();
    assert!(enrollment.onboarding_view().window_expires_at.is_some());

    let below = PartsBelowOrders { audit, fleet, people, enrollment, long_polls: Arc::default() };
    let results = Arc::new(ResultFiles::open(layout.results, config.results).unwrap());
    let states = FileTable::open(layout.states).unwrap();
    let files = crate::store::files::FileStore::open(layout.files, 0).unwrap();
    let orders = Orders::open(&foundation, below, owner_queue, OrderFiles::new(dir), results, states, files).unwrap();
    orders.tick();
    assert_eq!(orders.list_drafts(None).unwrap().drafts, []);
}
