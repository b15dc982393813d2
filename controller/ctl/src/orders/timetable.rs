//! The options that turn a job into a schedule, and the timetable that they describe.

use std::time::Duration;

use clap::Args;
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::{Offset, TimeZone};
use lucia_proto::base::limits::{SCHEDULE_LIFETIME_MAX, SCHEDULE_WINDOW};
use lucia_proto::base::text::{escape, format_duration, parse_duration};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::recurrence::Recurrence;
use lucia_proto::orders::timetable::{Timetable, ZONE_OFFSETS_MAX, ZoneOffset};
use lucia_proto::owners::schedules::ScheduleName;

use crate::problem::{USAGE, problems};

const SCHEDULE: &str = "Schedule";
const USUAL_WINDOW: Duration = Duration::from_secs(2 * 3600);
const USUAL_LIFETIME: Duration = Duration::from_secs(365 * 86_400);

problems! {
    /// Why there is no timetable.
    pub(crate) enum TimetableError {
        UnknownZone(name: String) = "", USAGE, ["--zone: this computer does not know the time zone \"{}\"", escape(name)],
            ["give a name such as Europe/Berlin or UTC (see timedatectl list-timezones); the names come with the package tzdata"];
        NamelessZone = "", USAGE, ["this computer's time zone has no name"], ["give one with --zone, such as Europe/Berlin or UTC"];
        RestlessZone = "", USAGE, ["--zone: that zone changes its offset too often before the end"], ["give an earlier --until"];
        Window(interval: Recurrence) = "", USAGE, ["--window is longer than the {interval} between two runs"], ["give a shorter one"];
        TooLong = "", USAGE, ["--until is more than 5 years away"], ["give an earlier end, and sign again later with luciactl schedules renew"];
        NoRun(until: UnixTime) = "", USAGE, ["no run is due between now and the end, {until}"], ["give a later --until"];
    }
}

// A doc comment here would become the help of each command that has these.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct ScheduleOptions {
    /// Do not run it now, but at these times: 02:30, 'Tue 03:00', 'Mon,Thu 03:00', '2nd-Tue 03:00', or an interval such as 6h.
    #[arg(long, value_name = "TIMES", requires = "schedule_name", conflicts_with = "valid_for", help_heading = SCHEDULE)]
    pub(crate) every: Option<Recurrence>,
    /// The schedule's name. It replaces any schedule of that name.
    #[arg(id = "schedule_name", long = "name", value_name = "NAME", requires = "every", help_heading = SCHEDULE)]
    pub(crate) name: Option<ScheduleName>,
    /// The time zone, such as Europe/Berlin [default: this computer's].
    #[arg(long, requires = "every", help_heading = SCHEDULE)]
    zone: Option<String>,
    /// How long after its time a run may still start, from 1m to 12h [default: 2h, or a shorter interval].
    #[arg(long, value_name = "DURATION", value_parser = parse_window, requires = "every", help_heading = SCHEDULE)]
    window: Option<Duration>,
    /// The last day, such as 2027-12-31, or a duration such as 90d [default: 365d].
    #[arg(long, value_name = "END", requires = "every", help_heading = SCHEDULE)]
    until: Option<ScheduleEnd>,
}

fn parse_window(text: &str) -> Result<Duration, &'static str> {
    let is_valid = |span: &Duration| SCHEDULE_WINDOW.contains(span) && span.as_secs().is_multiple_of(60);
    parse_duration(text).filter(is_valid).ok_or("expected whole minutes from 1m to 12h, for example 30m or 4h")
}

/// When a schedule ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ScheduleEnd {
    After(Duration),
    /// At the end of this day in its zone.
    Day(Date),
}

impl std::str::FromStr for ScheduleEnd {
    type Err = &'static str;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let day = || Date::strptime("%Y-%m-%d", text).ok().map(Self::Day);
        parse_duration(text)
            .map(Self::After)
            .or_else(day)
            .ok_or("expected a day such as 2027-12-31, or a duration such as 90d")
    }
}

impl ScheduleOptions {
    /// Returns the timetable from `now` on.
    pub(crate) fn timetable(&self, every: Recurrence, now: UnixTime) -> Result<Timetable, TimetableError> {
        let longest = if let Recurrence::Interval(span) = every { span } else { Duration::MAX };
        let window = self.window.unwrap_or_else(|| USUAL_WINDOW.min(longest));
        if window > longest {
            return Err(TimetableError::Window(every));
        }
        let system = TimeZone::system();
        let name = self.zone.as_deref().or_else(|| system.iana_name());
        // Without any setting, a computer is on UTC. An interval needs its zone only to show its times.
        let is_utc = system.is_unknown() || matches!(every, Recurrence::Interval(_));
        let name = name.or_else(|| is_utc.then_some("UTC")).ok_or(TimetableError::NamelessZone)?;
        build_timetable(every, name, window, now, self.until)
    }
}

/// Looks a zone up, and writes down its offsets from `from` to the end.
pub(crate) fn build_timetable(
    every: Recurrence,
    zone_name: &str,
    window: Duration,
    from: UnixTime,
    end: Option<ScheduleEnd>,
) -> Result<Timetable, TimetableError> {
    let unknown = || TimetableError::UnknownZone(zone_name.to_owned());
    // These files mean another zone on each computer.
    let is_local = ["localtime", "posixrules", "Factory"].iter().any(|name| name.eq_ignore_ascii_case(zone_name));
    let zone = TimeZone::get(zone_name).ok().filter(|zone| !zone.is_unknown() && !is_local).ok_or_else(unknown)?;
    let until = match end.unwrap_or(ScheduleEnd::After(USUAL_LIFETIME)) {
        ScheduleEnd::After(span) => from.plus(span),
        ScheduleEnd::Day(day) => {
            from_timestamp(zone.to_timestamp(day.at(23, 59, 59, 0)).map_err(|_| TimetableError::TooLong)?)
        }
    };
    if until.since(from) > SCHEDULE_LIFETIME_MAX {
        return Err(TimetableError::TooLong);
    }
    let offsets = zone_offsets(&zone, from, until);
    if offsets.len() > ZONE_OFFSETS_MAX {
        return Err(TimetableError::RestlessZone);
    }
    let (zone, offsets) =
        (zone.iana_name().unwrap_or(zone_name).parse().map_err(|_| unknown())?, offsets.into_iter().collect());
    let times = Timetable {
        every,
        zone,
        offsets,
        window_seconds: window.as_secs().try_into().unwrap_or(u32::MAX),
        from,
        until,
    };
    let has_run = times.runs_after(from).next().is_some();
    if has_run { Ok(times) } else { Err(TimetableError::NoRun(until)) }
}

fn zone_offsets(zone: &TimeZone, from: UnixTime, until: UnixTime) -> Vec<ZoneOffset> {
    // A change in the last hours still decides whether a repeated time is a second run.
    let start = to_timestamp(from.minus(Duration::from_secs(2 * 86_400)));
    let entry = |at, offset: Offset| ZoneOffset {
        from: from_timestamp(at),
        minutes: (offset.seconds() / 60).try_into().unwrap_or(i16::MAX),
    };
    let changes = zone.following(start).map(|change| entry(change.timestamp(), change.offset()));
    let first = ZoneOffset { from: UnixTime::EPOCH, ..entry(start, zone.to_offset(start)) };
    std::iter::once(first).chain(changes.take_while(|change| change.from <= until)).collect()
}

fn to_timestamp(time: UnixTime) -> Timestamp {
    Timestamp::from_second(time.secs().cast_signed()).unwrap_or(Timestamp::MAX)
}

fn from_timestamp(time: Timestamp) -> UnixTime {
    UnixTime::from_secs(time.as_second().try_into().unwrap_or(0))
}

/// Formats a time as this computer's clock shows it, and how far away it is.
pub(crate) fn format_local_time(time: UnixTime, now: UnixTime) -> String {
    let local = to_timestamp(time).to_zoned_datetime(TimeZone::system());
    let distance = format_duration(time.since(now).max(now.since(time)));
    let distance = if time > now { format!("in {distance}") } else { format!("{distance} ago") };
    format!("{} ({distance})", local.strftime("%a %Y-%m-%d %H:%M %Z"))
}

#[cfg(test)]
mod tests {
    use jiff::civil::{Weekday, date};

    use super::*;

    /// As rules, so that the test needs no time zone data.
    const ZONES: [(&str, &str); 3] = [
        ("Berlin", "CET-1CEST,M3.5.0,M10.5.0/3"),
        ("New York", "EST5EDT,M3.2.0,M11.1.0"),
        ("Lord Howe", "<+1030>-10:30<+11>-11,M10.1.0,M4.1.0"),
    ];

    fn timetable(every: &str, zone: &TimeZone, from: UnixTime, until: UnixTime) -> Timetable {
        let (every, offsets) = (every.parse().unwrap(), zone_offsets(zone, from, until).into_iter().collect());
        Timetable { every, zone: "Zone".parse().unwrap(), offsets, window_seconds: 7200, from, until }
    }

    fn time(text: &str) -> UnixTime {
        text.parse().unwrap()
    }

    #[test]
    fn a_year_in_three_zones_has_exactly_the_expected_runs() {
        type IsDay = fn(Date) -> bool;
        let days: [(&str, IsDay, usize); 5] = [
            ("", |_| true, 365),
            ("Sun", |day| day.weekday() == Weekday::Sunday, 52),
            ("Mon,Thu", |day| matches!(day.weekday(), Weekday::Monday | Weekday::Thursday), 104),
            ("2nd-Sun", |day| day.nth_weekday_of_month(2, Weekday::Sunday).unwrap() == day, 12),
            ("last-Sun", |day| day.nth_weekday_of_month(-1, Weekday::Sunday).unwrap() == day, 12),
        ];
        for (name, rule) in ZONES {
            let zone = TimeZone::posix(rule).unwrap();
            let at = |day: Date, hour, minute| from_timestamp(zone.to_timestamp(day.at(hour, minute, 0, 0)).unwrap());
            let before = |year| at(date(year, 1, 1), 0, 0).minus(Duration::from_secs(1));
            for (text, is_day, count) in days {
                for (hour, minute) in
                    (0..4).chain([12, 23]).flat_map(|hour| [0, 15, 30, 45].map(|minute| (hour, minute)))
                {
                    let every = format!("{text} {hour}:{minute:02}");
                    let times = timetable(&every, &zone, before(2027), before(2028));
                    let year = date(2027, 1, 1).series(jiff::Span::new().days(1)).take(365);
                    let expected = Vec::from_iter(year.filter(|day| is_day(*day)).map(|day| at(day, hour, minute)));
                    assert_eq!(Vec::from_iter(times.runs_after(UnixTime::EPOCH)), expected, "{name} {every}");
                    assert_eq!(expected.len(), count, "{name} {every}");
                    for (last, due) in [None].into_iter().chain(expected.iter().copied().map(Some)).zip(&expected) {
                        assert_eq!(
                            [due.minus(Duration::from_secs(1)), *due].map(|it| times.last_due(it)),
                            [last, Some(*due)]
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn skipped_time_moves_forward_and_repeated_time_runs_once() {
        let berlin = TimeZone::posix(ZONES[0].1).unwrap();
        let next_two = |from: &str| {
            let times = timetable("02:30", &berlin, time(from), time("2028-01-01T00:00:00Z"));
            Vec::from_iter(times.runs_after(times.from).take(2).map(|due| format!("{due} {}", times.format_time(due))))
        };
        let spring = ["2027-03-28T01:30:00Z Sun 2027-03-28 03:30", "2027-03-29T00:30:00Z Mon 2027-03-29 02:30"];
        assert_eq!(next_two("2027-03-27T12:00:00Z"), spring);
        let autumn = ["2027-10-31T00:30:00Z Sun 2027-10-31 02:30", "2027-11-01T01:30:00Z Mon 2027-11-01 02:30"];
        assert_eq!(next_two("2027-10-30T12:00:00Z"), autumn);
        // Signed again between the two 02:30s.
        assert_eq!(next_two("2027-10-31T01:10:00Z")[0], autumn[1]);
    }

    #[test]
    fn mistakes_name_their_option() {
        let now = time("2027-01-08T12:00:00Z");
        let error = |every: &str, zone: &str, window: Option<u64>, until: &str| {
            let (every, zone, until) = (every.parse().ok(), Some(zone.to_owned()), until.parse().ok());
            let options = ScheduleOptions { every, name: None, zone, window: window.map(Duration::from_secs), until };
            options
                .timetable(every.unwrap(), now)
                .err()
                .map(|error| crate::problem::Failure::from(error).message())
                .unwrap_or_default()
        };
        assert_eq!(error("10m", "UTC", None, "2027-01-08"), "");
        assert!(error("02:30", "Europe/Berlim", None, "").contains("--zone"));
        assert!(error("02:30", "../../etc/passwd", None, "").contains("--zone"));
        assert!(error("10m", "UTC", Some(660), "").contains("--window"));
        for until in ["2026-12-31", "2027-01-08", "1h", "2040-01-01", "9999-12-31", "99999999d"] {
            assert!(error("02:30", "UTC", None, until).contains("--until"), "{until}");
        }
    }
}
