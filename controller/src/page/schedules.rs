//! The schedules, with their next and last runs.

use askama::Template;
use lucia_people::api::schedules::{ScheduleLine, ScheduleState};
use lucia_proto::base::text::escape;

use super::{PageContext, Tone};

#[derive(Template)]
#[template(path = "schedules.html")]
pub(crate) struct SchedulesPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) schedules: &'a [ScheduleLine],
}

const fn tone(state: &ScheduleState) -> Tone {
    match state {
        ScheduleState::Active => Tone::Ok,
        ScheduleState::Pending => Tone::Wait,
        ScheduleState::Paused | ScheduleState::Ended => Tone::Calm,
        ScheduleState::SignerRemoved | ScheduleState::NotAllowed => Tone::Bad,
    }
}
