//! A spinner on the terminal while a command waits without output.
//!
//! It is erased before the command runs again and redrawn only while it waits, so it never mixes with output or a prompt.

use std::future::poll_fn;
use std::io::{self, IsTerminal as _, Write as _};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lucia_proto::base::text::format_duration;
use tokio::time::{Instant, MissedTickBehavior, interval};

const DELAY: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(125);
const FRAMES: [char; 4] = ['|', '/', '-', '\\'];

static RESTART: AtomicBool = AtomicBool::new(false);
static PAUSED: AtomicBool = AtomicBool::new(false);
static OFF: AtomicBool = AtomicBool::new(false);

/// Restarts the delay after something was printed.
pub(crate) fn restart_delay() {
    RESTART.store(true, Ordering::Relaxed);
}

/// Hides the spinner while something else uses its line.
pub(crate) fn set_paused(is_paused: bool) {
    PAUSED.store(is_paused, Ordering::Relaxed);
}

/// Disables the spinner, for JSON and for commands that run until interrupted.
pub(crate) fn turn_off() {
    OFF.store(true, Ordering::Relaxed);
}

pub(crate) async fn with_spinner<T>(work: impl Future<Output = T>) -> T {
    // A program that reads our output may print to the same terminal.
    let is_wanted = io::stdout().is_terminal()
        && io::stderr().is_terminal()
        && std::env::var_os("TERM").is_some_and(|term| term != "dumb");
    let mut work = pin!(work);
    if !is_wanted {
        return work.await;
    }
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let (mut since, mut frames, mut drawn) = (Instant::now(), FRAMES.iter().cycle().peekable(), String::new());
    poll_fn(|context| {
        if !drawn.is_empty() {
            overwrite_stderr_line(&" ".repeat(std::mem::take(&mut drawn).len()));
        }
        let start = Instant::now();
        let poll = work.as_mut().poll(context);
        // A poll that blocked was a prompt.
        if RESTART.swap(false, Ordering::Relaxed) || start.elapsed() > TICK {
            since = Instant::now();
        }
        if poll.is_pending() && !OFF.load(Ordering::Relaxed) && !PAUSED.load(Ordering::Relaxed) {
            while ticks.poll_tick(context).is_ready() {
                frames.next();
            }
            if let Some(frame) = frames.peek().filter(|_| since.elapsed() >= DELAY) {
                drawn = format!("{frame} Waiting ({})", format_duration(since.elapsed()));
                overwrite_stderr_line(&drawn);
            }
        }
        poll
    })
    .await
}

fn overwrite_stderr_line(line: &str) {
    let _ = io::stderr().write_all(format!("\r{line}\r").as_bytes());
}
