//! Weekly times at which a receiver's messages wait.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lucia_proto::base::time::UnixTime;

const DAYS: [&str; 7] = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
const DAY: i32 = 24 * 60;
const WEEK: i32 = 7 * DAY;

#[derive(Clone, Debug)]
pub(crate) struct QuietHours {
    /// Each time's first minute of the week, from Monday, and its length.
    times: Vec<(i32, i32)>,
    zone: TimeZone,
}

impl QuietHours {
    /// Parses times such as `22:00-07:00`, `Mon-Fri 22:00-07:00` and `Sat,Sun 00:00-24:00`.
    pub(crate) fn parse(texts: &[String], zone: TimeZone) -> Option<Self> {
        let mut times = Vec::new();
        for text in texts {
            let (days, hours) = text.split_once(' ').unwrap_or(("Mon-Sun", text));
            let (from, until) = hours.split_once('-')?;
            let (from, until) = (parse_minute(from).filter(|from| *from < DAY)?, parse_minute(until)?);
            let length =
                Some(if until < from { until + DAY - from } else { until - from }).filter(|length| *length > 0)?;
            for range in days.split(',') {
                let (first, last) = range.split_once('-').unwrap_or((range, range));
                let (first, last) = (parse_day(first)?, parse_day(last)?);
                times.extend((0..=(last - first).rem_euclid(7)).map(|later| ((first + later) * DAY + from, length)));
            }
        }
        Some(Self { times, zone })
    }

    pub(crate) fn contains(&self, now: UnixTime) -> bool {
        let Some(now) = now.secs().try_into().ok().and_then(|secs| Timestamp::from_second(secs).ok()) else {
            return false;
        };
        let local = self.zone.to_datetime(now);
        let day = i32::from(local.weekday().to_monday_zero_offset());
        let minute = day * DAY + i32::from(local.hour()) * 60 + i32::from(local.minute());
        self.times.iter().any(|(from, length)| (minute - from).rem_euclid(WEEK) < *length)
    }
}

fn parse_day(text: &str) -> Option<i32> {
    DAYS.iter().zip(0..).find_map(|(name, number)| name.eq_ignore_ascii_case(text).then_some(number))
}

fn parse_minute(text: &str) -> Option<i32> {
    let (hour, minute) = text.split_once(':')?;
    let (hour, minute) = (i32::from(hour.parse::<u8>().ok()?), i32::from(minute.parse::<u8>().ok()?));
    Some(hour * 60 + minute).filter(|total| minute < 60 && *total <= DAY)
}
