//! Asks: reads that no owner signs. They change nothing, and the node answers only those that its policy allows.

mod exec_status;

use lucia_proto::base::json;
use lucia_proto::node::asks::{Ask, AskAnswer, AskBody, AskKind, AskRefusal};

use crate::host::root::Root;
use crate::owners::Owners;

/// Answers an ask, or says why not.
#[must_use]
pub fn answer(ask: &Ask, root: &Root, owners: &Owners, frozen: bool) -> AskAnswer {
    let read = if frozen { Err(AskRefusal::Frozen) } else { read(ask, root, owners) };
    AskAnswer { id: ask.id.clone(), refused: read.as_ref().err().copied(), body: read.ok() }
}

fn read(ask: &Ask, root: &Root, owners: &Owners) -> Result<String, AskRefusal> {
    let kind = AskKind::of_word(ask.kind.as_str()).ok_or(AskRefusal::Unknown)?;
    if !owners.policy().asks.contains(&kind) {
        return Err(AskRefusal::Forbidden);
    }
    let answer = AskBody::parse(kind, &ask.body).and_then(|body| match body {
        AskBody::ExecStatus(ask) => json::to_string(&exec_status::read(&ask, root, owners)),
    });
    answer.map_err(|_| AskRefusal::Malformed)
}
