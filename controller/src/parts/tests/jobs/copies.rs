//! The streams of copies.

use lucia_people::api::audit::AuditVia;
use lucia_proto::base::limits::COPY_STREAM_MAX;
use lucia_proto::node::report::UploadRequest;

use super::*;

impl JobFixture {
    fn stored_copies(&self) -> usize {
        self.world.parts.tick();
        std::fs::read_dir(self.world.file("store/copies")).map_or(0, Iterator::count)
    }

    fn send_piece(
        &self,
        node: &Machine,
        order: OrderId,
        (offset, size): (u64, u64),
        bytes: &[u8],
    ) -> Result<u64, Code> {
        let request = UploadRequest { node_id: node.id().clone(), purpose: Purpose::Upload, order, size, offset };
        let reply = self.world.parts.orders.accept_copy(node.id(), &request, bytes);
        reply.map(|reply| reply.received).map_err(|refusal| refusal.code)
    }
}

#[test]
fn owners_copy_resumes_and_ends_with_its_order() {
    let story = JobFixture::new();
    let draft = story.draft(OrderKind::CopyTo, &[&story.node]);
    let (order, signature) = (OrderId::from_head_json(&draft.head_json), story.fleet.alice.sign(&draft));
    let code = order.verification_code();
    story.world.parts.orders.add_draft(draft, ROOT).unwrap();
    let upload = |story: &JobFixture, offset, bytes: &[u8], by: &Requester| {
        let view = story.world.parts.orders.upload_copy(&code, offset, bytes, by);
        view.map(|view| view.received).map_err(|refusal| refusal.code)
    };
    let sign = |story: &JobFixture| story.world.parts.orders.add_signature_and_dispatch(&code, signature.clone(), ROOT);
    let bob = Requester::Owner {
        id: story.fleet.bob.id.clone(),
        name: "bob".parse().unwrap(),
        from: story.node.from,
        via: AuditVia::Key,
    };
    assert_eq!([upload(&story, 0, b"evil", &bob), upload(&story, 0, b"arc", ROOT)], [Err(Code::DraftNotFound), Ok(3)]);
    assert_eq!(refusal_code(sign(&story)), Some(Code::OrderRefused));

    let story = story.restart();
    assert_eq!(
        [upload(&story, 0, b"xyz", ROOT), upload(&story, 3, b"hive!", ROOT)],
        [Ok(3), Err(Code::InvalidOnboardingRequest)]
    );
    assert_eq!(upload(&story, 3, b"hive", ROOT), Ok(7));
    sign(&story).unwrap();
    assert_eq!(story.download(&story.node, order, b"archive").unwrap(), "archive");
    assert_eq!((story.stored_copies(), story.row_count(Table::FileChunks)), (1, 0));
    story.beat(&[]);
    story.beat(&[(order, Some(OrderCode::SecondOwnerNeeded))]);
    assert_eq!(story.stored_copies(), 1);
    story.report_end(order, 0, "");
    assert_eq!(story.stored_copies(), 0);
}

#[test]
fn node_stores_only_what_an_open_order_asks() {
    let mut story = JobFixture::new();
    let (other, script, order) = (story.second_node(), story.order(OrderKind::Exec), story.order(OrderKind::CopyFrom));
    assert_eq!(story.send_piece(&other, order, (0, 3), b"log"), Err(Code::DraftNotFound));
    assert_eq!(story.send_piece(&story.node, script, (0, 3), b"log"), Err(Code::DraftNotFound));
    assert_eq!(story.send_piece(&story.node, order, (0, COPY_STREAM_MAX + 1), b"log"), Err(Code::InvalidBody));
    assert_eq!(story.send_piece(&story.node, order, (0, 3), b"log"), Ok(3));
    story.report_end(order, 0, "");
    assert_eq!(story.send_piece(&story.node, order, (0, 3), b"log"), Err(Code::DraftNotFound));

    for (offset, expected, left) in [(0, "lo", 1), (2, "g", 0)] {
        let read = story.world.parts.orders.read_copy(&order.verification_code(), Some(story.node.id()), offset, 2);
        assert_eq!(read.unwrap(), (expected.into(), 3));
        story = story.restart();
        story.advance_and_tick(60);
        assert_eq!(story.stored_copies(), left);
    }
}

#[test]
fn copy_that_no_owner_fetches_is_deleted() {
    for (size, stays_for) in [(3, DAY), (4, 1800)] {
        let mut story = JobFixture::new();
        story.send_piece(&story.node, story.order(OrderKind::CopyFrom), (0, size), b"log").unwrap();
        story.advance_and_tick(stays_for);
        assert_eq!(story.stored_copies(), 1);
        story.advance_and_tick(3601);
        assert_eq!(story.stored_copies(), 0);
    }
}
