//! Uploads and downloads over real connections.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use lucia_controller::http::Timeouts;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::uploads::{CHUNK_MAX, UploadChunk, UploadView};
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::{DownloadRequest, HeaderProof, PROOF_HEADER, Purpose, UploadRequest};
use lucia_proto::orders::{Body, Draft, OrderId, OrderKind, ReleaseArchive, UpdateAgent};
use lucia_proto::test_support::OrderWorld;
use serde_json::json;

use crate::machine::Machine;
use crate::owners::{call, publish_roster};
use crate::site::{Site, request};
use crate::slow::wait_until;

pub(crate) fn download(site: &Site, node: &Machine, order: OrderId, content: &[u8], offset: u64) -> Vec<u8> {
    let (node_id, sha256) = (node.id().clone(), Digest::of(content));
    let proof = node.sign(site, &DownloadRequest { node_id, purpose: Purpose::Download, order, sha256, offset });
    let header = HeaderProof { certificate_pem: Some(node.certificate.clone()), proof }.to_header();
    request("GET", &Endpoint::Download.path_for(node.id()), &[(PROOF_HEADER, &header)], "")
}

/// A piece for an order that does not exist.
pub(crate) fn upload(site: &Site, node: &Machine) -> Vec<u8> {
    let (node_id, order) = (node.id().clone(), OrderId::from_head_json(""));
    let proof = node.sign(site, &UploadRequest { node_id, purpose: Purpose::Upload, order, size: 3, offset: 0 });
    let header = HeaderProof { certificate_pem: Some(node.certificate.clone()), proof }.to_header();
    request("POST", &Endpoint::Upload.path_for(node.id()), &[(PROOF_HEADER, &header)], "log")
}

/// Uploads `content` as alice, and signs an order that names it.
fn order_update(site: &Site, content: &[u8]) -> OrderId {
    let (world, sha256, size) = (OrderWorld::new(site.at), Digest::of(content), content.len() as u64);
    publish_roster(site, &world);
    for (offset, bytes) in (0..).step_by(CHUNK_MAX).zip(content.chunks(CHUNK_MAX)) {
        let chunk = json!(UploadChunk { sha256, size, offset, bytes: Base64::truncated(bytes) }).to_string();
        let answer = call(site, &world.alice, "POST", PeopleCall::UploadFile.path(), &chunk);
        assert_eq!(answer.read::<UploadView>().received, offset + bytes.len() as u64);
    }
    let archive = ReleaseArchive { architecture: "amd64".parse().unwrap(), release_id: Digest::ZERO, size, sha256 };
    let update =
        UpdateAgent { version: "0.4.1".parse().unwrap(), archives: [archive].into_iter().collect(), downgrade: false };
    let draft = Draft::new(world.head(OrderKind::UpdateAgent), &Body::UpdateAgent(update)).unwrap();
    let order = OrderId::from_head_json(&draft.head_json);
    assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &json!(draft).to_string()).status, 200);
    let (path, signature) = (PeopleCall::Sign.path_for(&order.verification_code()), json!(world.alice.sign(&draft)));
    assert_eq!(site.operator_call("POST", &path, &signature.to_string()).status, 200);
    order
}

#[test]
fn download_sends_the_bytes_from_the_offset() {
    let site = Site::new();
    let (node, text) = (Machine::managed(&site, 7), (0..120_000).map(|number| number.to_string()).collect::<String>());
    let order = order_update(&site, text.as_bytes());
    for offset in [0, 40_001, text.len()] {
        let answer = site.send(&download(&site, &node, order, text.as_bytes(), offset as u64));
        assert_eq!((answer.status, answer.header("content-type")), (200, Some("application/octet-stream")));
        assert_eq!(answer.header("content-length"), Some((text.len() - offset).to_string().as_str()));
        assert!(answer.body == text[offset..], "from {offset}");
    }
    assert_eq!(site.send(&download(&site, &node, order, text.as_bytes(), u64::MAX)).code(), "invalid_body");
}

#[test]
fn surplus_download_gets_503_until_stalled_readers_are_dropped() {
    let site = Site::with_settings("", Timeouts { idle: Duration::from_secs(4), ..Timeouts::default() });
    let (node, content) = (Machine::managed(&site, 7), vec![b'x'; 4 * CHUNK_MAX]);
    let order = order_update(&site, &content);
    let stall = || {
        let (mut stream, mut status) = (site.tls(), [0; 12]);
        stream.write_all(&download(&site, &node, order, &content, 0)).unwrap();
        stream.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        stream
    };
    let _stalled = [stall(), stall()];
    let last_byte = || site.send(&download(&site, &node, order, &content, content.len() as u64 - 1));
    let refused = last_byte();
    assert_eq!((refused.status, refused.code().as_str()), (503, "busy"));
    assert!(refused.header("retry-after").is_some());
    assert_eq!(node.heartbeat(&site).status, 200);
    wait_until("a free place for the download", || last_byte().status == 200);
}
