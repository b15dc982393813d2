//! The checks, with their states and 30 days of availability.

use std::slice;
use std::time::Duration;

use askama::Template;
use lucia_people::api::checks::{CheckLine, ChecksView, describe_availability};
use lucia_proto::base::text::format_duration;
use lucia_proto::orders::check_results::CheckState;

use super::{PageContext, Tone};
use crate::store::availability::day_starts;

#[derive(Template)]
#[template(path = "checks.html")]
pub(crate) struct ChecksPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) view: &'a ChecksView,
}

impl ChecksPage<'_> {
    /// Returns the class and the title of each day's bar.
    fn bars(&self, check: &CheckLine) -> Vec<(&'static str, String)> {
        let bar = |from| {
            let day = check.days.iter().find(|day| day.from == from);
            let class = match day {
                None => "unwatched",
                Some(day) if day.down_seconds > 0 => "down",
                Some(day) if day.up_seconds < day.unknown_seconds => "unknown",
                Some(_) => "up",
            };
            let share = day.map_or_else(|| "not watched".to_owned(), |day| describe_availability(slice::from_ref(day)));
            (class, format!("{:.10}: {share}", from.to_string()))
        };
        day_starts(self.view.server_time).map(bar).collect()
    }
}

fn interval(check: &CheckLine) -> String {
    format_duration(Duration::from_secs(check.every_seconds.into()))
}

fn availability(check: &CheckLine) -> String {
    describe_availability(&check.days)
}

const fn tone(state: &CheckState) -> Tone {
    match state {
        CheckState::Ok => Tone::Ok,
        CheckState::Warning => Tone::Wait,
        CheckState::Critical => Tone::Bad,
        CheckState::Unknown => Tone::Calm,
    }
}
