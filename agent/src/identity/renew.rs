//! Decides whether to keep, renew or recover the certificate, using only the controller's clock.

use lucia_proto::base::limits::RENEW_UNDER;
use lucia_proto::base::time::UnixTime;

/// The action that the certificate's expiry calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// Six days or more are left.
    Keep,
    /// Less than six days are left: renew while heartbeats continue.
    Renew,
    /// It has expired: send only renewals.
    Lapsed,
}

/// Returns the action for a certificate that expires at `not_after`, at the controller's time `now`.
#[must_use]
pub fn renewal_action(not_after: UnixTime, now: UnixTime) -> Renewal {
    if now > not_after {
        Renewal::Lapsed
    } else if not_after.since(now) < RENEW_UNDER {
        Renewal::Renew
    } else {
        Renewal::Keep
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn renewal_action_depends_on_time_left() {
        let end = UnixTime::from_secs(1_800_000_000);
        let day = 86_400;
        for (left, want) in [
            (7 * day, Renewal::Keep),
            (6 * day + 1, Renewal::Keep),
            (6 * day, Renewal::Keep),
            (6 * day - 1, Renewal::Renew),
            (day, Renewal::Renew),
            (1, Renewal::Renew),
            (0, Renewal::Renew),
        ] {
            assert_eq!(renewal_action(end, end.minus(Duration::from_secs(left))), want, "{left} s left");
        }
        for over in [1, day, 400 * day] {
            assert_eq!(renewal_action(end, end.plus(Duration::from_secs(over))), Renewal::Lapsed, "{over} s over");
        }
        assert_eq!(renewal_action(end, UnixTime::EPOCH), Renewal::Keep);
    }
}
