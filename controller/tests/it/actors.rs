//! Every endpoint, called by every kind of caller.

use std::fmt::Write as _;

use lucia_proto::calls::Endpoint;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::report::Purpose;
use lucia_proto::orders::OrderId;

use crate::machine::Machine;
use crate::site::{Site, request};

fn call_as(site: &Site, endpoint: Endpoint, who: &Machine) -> String {
    let answer = match endpoint {
        Endpoint::Discover => who.discover(site),
        Endpoint::MachineState => who.question(site, endpoint, Purpose::MachineState),
        Endpoint::Installation => who.question(site, endpoint, Purpose::Installation),
        Endpoint::Grant => who.grant(site),
        Endpoint::Progress => who.progress(site, MachinePhase::Installing),
        Endpoint::Enroll => who.enroll(site),
        Endpoint::Heartbeat => who.heartbeat(site),
        Endpoint::Renew => who.renew(site),
        Endpoint::Leave => who.leave(site),
        Endpoint::Requests => site.send(&crate::jobs::requests(site, who, &[])),
        Endpoint::Results => crate::jobs::results(site, who, &[], &[]),
        Endpoint::Download => site.send(&crate::files::download(site, who, OrderId::from_head_json(""), b"", 0)),
        Endpoint::Upload => site.send(&crate::files::upload(site, who)),
        _ => return call_without_proof(site, endpoint, who),
    };
    answer.code()
}

fn call_without_proof(site: &Site, endpoint: Endpoint, who: &Machine) -> String {
    let body = if endpoint.body_max() > 0 { "{}" } else { "" };
    site.send(&request(endpoint.method(), &endpoint.path_for(who.id()), &[], body)).code()
}

#[test]
fn every_endpoint_by_every_actor() {
    let site = Site::new();
    let node = Machine::managed(&site, 1);
    let mut machine = Machine::new(2);
    assert_eq!(machine.discover(&site).status, 200);
    // The strongest thing a machine could try: another node's real certificate.
    machine.certificate.clone_from(&node.certificate);
    let mut table = String::new();
    for endpoint in Endpoint::ALL.iter().copied() {
        // Discovery registers its caller, so it uses a separate key.
        let unknown = Machine::new(if endpoint == Endpoint::Discover { 4 } else { 3 });
        let answers = [
            call_without_proof(&site, endpoint, &machine),
            call_as(&site, endpoint, &unknown),
            call_as(&site, endpoint, &machine),
            call_as(&site, endpoint, &node),
        ];
        writeln!(table, "{endpoint:?} | {}", answers.join(" | ")).unwrap();
    }
    // endpoint | no proof | an unknown key | a device | a node
    expect_test::expect_file!["actors.txt"].assert_eq(&table);

    // The operator's socket serves only the operator's rows.
    for endpoint in Endpoint::ALL.iter().copied() {
        let answer = site.operator_call(
            endpoint.method(),
            &endpoint.path_for(node.id()),
            if endpoint.body_max() > 0 { "{}" } else { "" },
        );
        assert_eq!(answer.code(), "not_found", "{endpoint:?} {answer:?}");
    }
}
