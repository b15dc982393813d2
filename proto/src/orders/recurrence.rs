//! How often a schedule runs, as a person writes it: `02:30`, `Mon,Thu 03:00`, `2nd-Tue 03:00` or `6h`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde_with::{DeserializeFromStr, SerializeDisplay};
use time::OffsetDateTime;

use crate::base::text::parse_duration;

const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];
const WEEKS: [&str; 5] = ["1st", "2nd", "3rd", "4th", "last"];
const LAST_WEEK: usize = WEEKS.len() - 1;
const EVERY_DAY: u8 = 0b111_1111;
const INTERVAL_MAX: Duration = Duration::from_secs(30 * 86_400);

/// How often a schedule runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, SerializeDisplay, DeserializeFromStr)]
pub enum Recurrence {
    /// At each multiple of this span since 1970, so that signing again keeps the times.
    Interval(Duration),
    /// At a time on the clock.
    Clock(ClockTime),
}

/// A time of day, and the days on which it counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockTime {
    /// One bit for each, from Monday.
    weekdays: u8,
    /// Only in this one of [`WEEKS`].
    week: Option<usize>,
    minute_of_day: u16,
}

/// The text is not a [`Recurrence`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadRecurrence {
    /// It has no known form.
    #[error(
        "expected a time such as 02:30, 'Tue 03:00', 'Mon,Thu 03:00' or '2nd-Tue 03:00', or an interval such as 6h"
    )]
    Form,
    /// It names an unknown day.
    #[error(
        "unknown day; expected Mon to Sun, a list such as Mon,Thu, a range such as Mon-Fri, or 1st-Tue to 4th-Tue or last-Tue"
    )]
    Day,
    /// The time of day is out of range.
    #[error("expected a time of day from 00:00 to 23:59")]
    Time,
    /// The interval is out of range.
    #[error("expected an interval of whole minutes, from 1m to 30d")]
    Interval,
}

impl ClockTime {
    /// Returns its second on a day, both counted from 1970 on the local clock, or `None` if that is not one of its days.
    pub(super) fn on_day(self, day: i64) -> Option<i64> {
        let date = OffsetDateTime::from_unix_timestamp(day.checked_mul(86_400)?).ok()?.date();
        let is_in_week = |week: usize| match week {
            LAST_WEEK => date.day() + 7 > date.month().length(date.year()),
            week => usize::from(date.day() - 1) / 7 == week,
        };
        (self.weekdays & (1 << date.weekday().number_days_from_monday()) != 0 && self.week.is_none_or(is_in_week))
            .then(|| day * 86_400 + i64::from(self.minute_of_day) * 60)
    }
}

fn parse_weekday(text: &str) -> Result<usize, BadRecurrence> {
    let is_named = |name: &&str| name.eq_ignore_ascii_case(text) || short(name).eq_ignore_ascii_case(text);
    WEEKDAYS.iter().position(is_named).ok_or(BadRecurrence::Day)
}

fn short(weekday: &str) -> &str {
    weekday.get(..3).unwrap_or(weekday)
}

fn parse_days(text: &str) -> Result<(u8, Option<usize>), BadRecurrence> {
    if let Some((week, day)) = text.split_once('-')
        && let Some(week) = WEEKS.iter().position(|name| name.eq_ignore_ascii_case(week))
    {
        return Ok((1 << parse_weekday(day)?, Some(week)));
    }
    let mut weekdays = 0;
    for item in text.split(',').map(str::trim) {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let (first, last) = (parse_weekday(first)?, parse_weekday(last)?);
        (0..=(last + 7 - first) % 7).for_each(|step| weekdays |= 1 << ((first + step) % 7));
    }
    Ok((weekdays, None))
}

impl FromStr for Recurrence {
    type Err = BadRecurrence;
    fn from_str(text: &str) -> Result<Self, BadRecurrence> {
        let text = text.trim();
        if let Some(span) = parse_duration(text) {
            let is_valid = !span.is_zero() && span <= INTERVAL_MAX && span.as_secs() % 60 == 0;
            return if is_valid { Ok(Self::Interval(span)) } else { Err(BadRecurrence::Interval) };
        }
        let (days, time) = text.rsplit_once(' ').map_or((None, text), |(days, time)| (Some(days.trim()), time));
        let (hour, minute) = time.split_once(':').ok_or(BadRecurrence::Form)?;
        let number = |text: &str, end: u16| {
            let is_digits = text.len() <= 2 && text.bytes().all(|byte| byte.is_ascii_digit());
            text.parse::<u16>().ok().filter(|number| is_digits && *number < end).ok_or(BadRecurrence::Time)
        };
        // 3:5 could mean 03:05 or 03:50.
        let minute = number(minute, if minute.len() == 2 { 60 } else { 0 })?;
        let (weekdays, week) = days.map_or(Ok((EVERY_DAY, None)), parse_days)?;
        Ok(Self::Clock(ClockTime { weekdays, week, minute_of_day: number(hour, 24)? * 60 + minute }))
    }
}

impl fmt::Display for Recurrence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Interval(span) => match span.as_secs() / 60 {
                minutes if minutes % 1440 == 0 => write!(f, "{}d", minutes / 1440),
                minutes if minutes % 60 == 0 => write!(f, "{}h", minutes / 60),
                minutes => write!(f, "{minutes}m"),
            },
            Self::Clock(ClockTime { weekdays, week, minute_of_day }) => {
                if let Some(week) = week.and_then(|week| WEEKS.get(week)) {
                    write!(f, "{week}-")?;
                }
                if weekdays != EVERY_DAY {
                    let days = WEEKDAYS.iter().enumerate().filter(|(bit, _)| weekdays & (1 << bit) != 0);
                    write!(f, "{} ", Vec::from_iter(days.map(|(_, name)| short(name))).join(","))?;
                }
                write!(f, "{:02}:{:02}", minute_of_day / 60, minute_of_day % 60)
            }
        }
    }
}

/// Formats a second on the local clock as `Tue 2027-01-12 03:00`.
pub(super) fn format_local_time(second: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(second).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let weekday = WEEKDAYS.get(usize::from(time.weekday().number_days_from_monday())).map_or("", |name| short(name));
    let (year, month, day) = time.to_calendar_date();
    format!("{weekday} {year}-{:02}-{day:02} {:02}:{:02}", u8::from(month), time.hour(), time.minute())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_has_one_canonical_form() {
        for (typed, canonical) in [
            ("2:30", "02:30"),
            (" tue  03:00 ", "Tue 03:00"),
            ("Thursday, mon 03:00", "Mon,Thu 03:00"),
            ("Mon-Fri 23:59", "Mon,Tue,Wed,Thu,Fri 23:59"),
            ("Sat-Mon 00:00", "Mon,Sat,Sun 00:00"),
            ("Mon-Sun 01:00", "01:00"),
            ("2ND-tue 03:00", "2nd-Tue 03:00"),
            ("last-Sun 03:00", "last-Sun 03:00"),
            ("360m", "6h"),
            ("90m", "90m"),
            ("48h", "2d"),
        ] {
            let parsed: Recurrence = typed.parse().unwrap();
            assert_eq!((parsed.to_string().as_str(), canonical.parse()), (canonical, Ok(parsed)), "{typed}");
        }
    }

    #[test]
    fn mistakes_name_their_part() {
        use BadRecurrence::{Day, Form, Interval, Time};
        for (typed, why) in [
            ("", Form),
            ("Tue", Form),
            ("0 3 * * 2", Form),
            ("03:00 Tue", Form),
            ("Tues 03:00", Day),
            ("Di 03:00", Day),
            ("5th-Tue 03:00", Day),
            ("2nd-Tue,Thu 03:00", Day),
            ("Mon, 03:00", Day),
            ("24:00", Time),
            ("03:60", Time),
            ("3:5", Time),
            ("+3:00", Time),
            ("03:00:00", Time),
            ("3:00pm", Time),
            ("0m", Interval),
            ("90s", Interval),
            ("31d", Interval),
        ] {
            assert_eq!(typed.parse::<Recurrence>(), Err(why), "{typed}");
        }
    }
}
