//! Dates state orders by the worker's time, because their dates decide which one wins.

use std::time::Duration;

use lucia_daemon::clock;
use lucia_people::api::owner_api::STATE_DRAFT_LIFETIME;
use lucia_proto::base::limits::{ORDER_AHEAD, ORDER_LIFETIME_MAX};
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{ParsedDraft, Terms};

use crate::client::{Client, OwnerIdentity};
use crate::output::print_note;
use crate::problem::{Failure, REFUSED, problems};
use crate::trust;

problems! {
    /// Why a state order cannot be dated.
    enum WorkerTimeError {
        ClockSkew(worker: UnixTime, local: UnixTime) = "clock_skew", REFUSED,
            ["nothing was signed: the worker's clock says {worker}, and this computer's says {local}"],
            ["correct the one that is wrong (see timedatectl)"];
        Misdated(date: UnixTime, now: UnixTime, age: Duration) = "draft_misdated", REFUSED,
            ["nothing was signed: the draft is dated {date}, which is not within the {} before {now}", format_duration(*age)],
            ["draft it again, or give the order with luciactl"];
    }
}

/// Returns the date for a state order. Only a revocation may be dated by this computer's clock.
pub(crate) async fn date_order(client: &Client, me: &OwnerIdentity, is_revocation: bool) -> Result<UnixTime, Failure> {
    let trust = if is_revocation {
        trust::fetch_with_time(client, me).await?
    } else {
        trust::fetch_confirmed(client, me).await?
    };
    match (trust.worker_time(), clock::now()) {
        // A grant from the future would win against every revocation until then.
        (Some(worker), local) if !is_revocation && worker > local.plus(ORDER_AHEAD) => {
            Err(WorkerTimeError::ClockSkew(worker, local).into())
        }
        (Some(worker), _) => Ok(worker),
        (None, local) => {
            print_note("The worker did not send its time, so this computer's clock dates the revocation.");
            Ok(local)
        }
    }
}

/// Waits until the worker's clock has passed `date`, and returns the second after it.
pub(crate) async fn wait_for_next_second(date: UnixTime) -> UnixTime {
    tokio::time::sleep(Duration::from_secs(1)).await;
    date.plus(Duration::from_secs(1))
}

/// Checks the date of a state order that was drafted elsewhere. `is_signed` means that an owner has checked it before.
pub(crate) async fn check_draft_date(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
    is_signed: bool,
) -> Result<(), Failure> {
    if draft.head().terms != Terms::State {
        return Ok(());
    }
    let now = date_order(client, me, draft.body().is_revocation()).await?;
    let date = draft.head().issued_at;
    let age = if is_signed { ORDER_LIFETIME_MAX } else { STATE_DRAFT_LIFETIME };
    if (now.minus(age)..=now).contains(&date) { Ok(()) } else { Err(WorkerTimeError::Misdated(date, now, age).into()) }
}
