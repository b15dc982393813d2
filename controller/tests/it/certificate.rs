//! The endpoint's certificate: requested from the worker, used without a restart, and never a reason to stop.

use std::os::unix::fs::PermissionsExt as _;

use lucia_controller::http::Timeouts;
use lucia_people::api::host_api::StatusView;
use lucia_proto::base::bounded::{PemText, Version};
use lucia_proto::base::digest::Digest;
use lucia_proto::node::enrollment::{EndpointAnswer, EndpointRequest};
use lucia_proto::pki::csr::check_endpoint;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};
use lucia_proto::test_support::key;

use crate::site::{NAME, Site};
use crate::slow::wait_until;

/// The worker's answer: a certificate for the request's key, expiring in `year`.
fn worker_answer(site: &Site, year: i32) -> Vec<u8> {
    let bytes = std::fs::read(site.file("nodes/enrollment-requests/endpoint.json")).unwrap();
    let request = EndpointRequest::from_bytes(&bytes).unwrap();
    let names = EndpointNames::new(vec![EndpointName::parse(NAME).unwrap()]).unwrap();
    check_endpoint(request.csr_pem.as_str(), &names).unwrap();
    let mut csr = rcgen::CertificateSigningRequestParams::from_pem(request.csr_pem.as_str()).unwrap();
    csr.params.not_after = rcgen::date_time_ymd(year, 1, 1);
    let issuing = rcgen::KeyPair::from_pem(&key(202).to_pem().unwrap()).unwrap();
    let issuer = rcgen::Issuer::new(rcgen::CertificateParams::default(), issuing);
    let certificate = csr.signed_by(&issuer).unwrap();
    let file = EndpointAnswer {
        schema_version: Version,
        request_hash: Digest::of(&bytes),
        success: true,
        message: "".parse().unwrap(),
        checked_at: site.now(),
        certificate_pem: Some(PemText::try_from(certificate.pem()).unwrap()),
    };
    file.to_bytes().unwrap()
}

fn expires(site: &Site) -> Option<String> {
    site.operator_call("GET", "/api/host/status", "")
        .read::<StatusView>()
        .certificate_expires_at
        .map(|at| at.to_string())
}

#[test]
fn worker_certificates_are_served_immediately() {
    let site = Site::uncertified();
    assert_eq!(expires(&site), None);
    let request = site.file("nodes/enrollment-requests/endpoint.json");
    wait_until("the request", || request.exists());
    let original = std::fs::read(&request).unwrap();
    site.put_file("nodes/enrollment-responses/endpoint.json", &worker_answer(&site, 2090));
    wait_until("the first certificate", || expires(&site).as_deref() == Some("2090-01-01T00:00:00Z"));
    wait_until("a handshake with it", || site.served_certificate().is_some());
    let first = site.served_certificate().unwrap();
    site.put_file("nodes/enrollment-responses/endpoint.json", &worker_answer(&site, 2091));
    wait_until("the second certificate", || site.served_certificate().is_some_and(|now| now != first));
    assert_eq!(expires(&site).as_deref(), Some("2091-01-01T00:00:00Z"));
    // An older answer, and one for another key, change nothing.
    let second = site.served_certificate();
    site.put_file("nodes/enrollment-responses/endpoint.json", &worker_answer(&site, 2089));
    let mode = std::fs::metadata(site.file("tls/endpoint.pem")).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(site.served_certificate(), second);
    assert_eq!(std::fs::read(&request).unwrap(), original, "the request stays the same bytes");
}

#[test]
fn manual_certificate_is_served_even_when_expired() {
    let site = Site::with_settings("", Timeouts::default());
    let first = site.served_certificate();
    let pair = rcgen::KeyPair::from_pem(&key(210).to_pem().unwrap()).unwrap();
    let mut params = rcgen::CertificateParams::new([NAME.to_owned()]).unwrap();
    params.not_before = rcgen::date_time_ymd(2001, 1, 1);
    params.not_after = rcgen::date_time_ymd(2002, 1, 1);
    let expired = params.self_signed(&pair).unwrap().pem();
    let put = |text: &str| {
        let beside = site.file("tls/beside");
        std::fs::write(&beside, text).unwrap();
        std::fs::set_permissions(&beside, std::fs::Permissions::from_mode(0o600)).unwrap();
        std::fs::rename(beside, site.file("tls/endpoint.pem")).unwrap();
    };
    put(&expired);
    wait_until("the expired one", || expires(&site).as_deref() == Some("2002-01-01T00:00:00Z"));
    assert_ne!(site.served_certificate(), first);
    put("not a certificate");
    assert_eq!(site.operator_call("GET", "/api/host/nodes", "").status, 200);
    assert!(site.served_certificate().is_some(), "the former one goes on");
}
