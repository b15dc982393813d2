//! Reads the activity of a page's main thread from a Chromium trace.

use lucia_tests::sim::Failure;
use serde::Deserialize;

/// A summary of the trace.
pub(crate) struct Trace {
    /// The longest task of the main thread since the page was marked, in milliseconds of the wall clock.
    pub(crate) longest: f64,
    /// The costliest task, in milliseconds of that thread's CPU time, which excludes other programs.
    pub(crate) costliest: f64,
    /// The longest task before the mark.
    pub(crate) longest_of_load: f64,
    /// The number of tasks since the mark.
    pub(crate) tasks: u32,
    /// Their share of the time from the mark to the last of them.
    pub(crate) busy: f64,
}

/// The marks that the page leaves before and after it is watched.
const MARK: &str = "lucia-watched";
const END_MARK: &str = "lucia-watched-end";
/// The event that spans one task, on any thread.
const TASK: &str = "ThreadControllerImpl::RunTask";

/// The fields of Chromium's format that are used here. Times are in microseconds.
#[derive(Deserialize)]
struct TraceFile {
    #[serde(rename = "traceEvents")]
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct Event {
    name: String,
    #[serde(default)]
    ph: String,
    pid: i64,
    tid: i64,
    #[serde(default)]
    ts: f64,
    #[serde(default)]
    dur: f64,
    #[serde(default)]
    tdur: f64,
}

impl Trace {
    /// Reads the file that the browser wrote.
    ///
    /// # Errors
    /// Fails if there is no mark, or no task after it.
    pub(crate) fn read(bytes: &[u8]) -> Result<Self, Failure> {
        let TraceFile { events } = serde_json::from_slice(bytes)?;
        let find = |name| {
            let mark = events.iter().find(|event| event.name == name);
            mark.ok_or_else(|| format!("the trace of {} events has no mark {name}", events.len()))
        };
        let (mark, end) = (find(MARK)?, find(END_MARK)?);
        let mut read = Self { longest: 0.0, costliest: 0.0, longest_of_load: 0.0, tasks: 0, busy: 0.0 };
        let mut last = mark.ts;
        // The mark was left by the page's own thread.
        let own = events.iter().filter(|event| (event.pid, event.tid) == (mark.pid, mark.tid));
        for task in own.filter(|event| event.name == TASK && event.ph == "X" && event.ts < end.ts) {
            let took = task.dur / 1e3;
            if task.ts < mark.ts {
                read.longest_of_load = read.longest_of_load.max(took);
                continue;
            }
            read.longest = read.longest.max(took);
            read.costliest = read.costliest.max(task.tdur / 1e3);
            read.tasks += 1;
            read.busy += task.dur;
            last = last.max(task.ts + task.dur);
        }
        if read.tasks == 0 {
            return Err("the trace has no task of the page behind its mark".into());
        }
        read.busy /= last - mark.ts;
        Ok(read)
    }
}
