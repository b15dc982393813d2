//! The page with 300 constantly changing nodes: how much a browser loads, whether it ever stops responding, and what
//! ten open pages cost the controller.
//!
//! The nodes report faster than real ones, every 2 to 10 seconds with new readings, so that the controller always finds
//! changes. The browser is headless Chromium. Main-thread blocking is measured twice: from its trace, and by the page's
//! own long-task observer.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lucia_browser::{Browser, BrowserOptions};
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::key::PrivateKey;
use lucia_qualification::wait::wait_every;
use lucia_tests::programs::Scratch;
use lucia_tests::sim::{Dialer, Failure, SimNode, base64};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::cost;
use crate::figures::{Figures, Goal};
use crate::fleet::{Driver, Fleet, Layout};
use crate::people::{Page, Person};
use crate::running_nodes::send_heartbeat;
use crate::size::Size;
use crate::trace::Trace;
use crate::waiting_nodes::up_to_date_report;

/// Nodes on the page.
const NODES: u32 = 300;
/// Enough healthy nodes to fill a window. All others need attention, as in an outage, which costs the browser most.
const HEALTHY: u32 = 30;
/// Open pages, shared between two users.
const PAGES: usize = 10;
/// The shortest time between a node's heartbeats. Up to `SPREAD` is added.
const SOONEST: Duration = Duration::from_secs(2);
const SPREAD: u32 = 8000;
/// Long enough for every node to send a heartbeat.
const WARM: Duration = Duration::from_secs(11);
/// How long the browser is watched.
const WATCHED: Duration = Duration::from_secs(25);
/// How long the controller is watched with and without readers, each twice in turn.
const READ: Duration = Duration::from_secs(15);
/// The shortest delay that a user notices.
const BLOCKED: f64 = 50.0;

/// The browser's measurements.
struct PageMetrics {
    trace: Trace,
    /// The longest task seen by the page's own observer, in milliseconds. It reports only those over 50.
    observed: f64,
    /// Bytes transferred until the list appeared.
    loaded: f64,
    /// How often the list was updated meanwhile.
    changes: f64,
    /// What [`LOG`] measured.
    log: (f64, f64),
    /// Whole rows in a window of 1280 x 800, before any scrolling.
    rows_in_view: f64,
    /// Sorts and filters while it was watched.
    actions: f64,
    /// Milliseconds until the list responds, over a slow link and with an empty cache.
    interactive: f64,
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    if let Err(missing) = lucia_browser::check_installed() {
        figures.skip("the page", missing);
        return Ok(());
    }
    let driver = Driver::generated(bin, size.count(NODES), Layout::WithPage)?;
    let (alice, bob) = driver.drive(|runtime, fleet| {
        let page = page(fleet)?;
        let both = async {
            Ok((
                page.enroll_and_sign_in(&fleet.site, "alice", 71).await?,
                page.enroll_and_sign_in(&fleet.site, "bob", 72).await?,
            ))
        };
        runtime.block_on(both)
    })?;
    let cookies: Vec<String> =
        (0..PAGES).map(|number| if number % 2 == 0 { alice.cookie.clone() } else { bob.cookie.clone() }).collect();

    let seen = driver.drive(move |runtime, fleet| runtime.block_on(measure_page(fleet, size, alice)))?;
    figures.add(
        &format!("list of {} nodes, transferred", size.count(NODES)),
        seen.loaded / 1024.0,
        "KiB",
        Goal::AtMost(150.0),
    );
    figures.add("healthy rows in view at 1280 x 800", seen.rows_in_view, "rows", Goal::AtLeast(24.0));
    figures.add("interactive at 20 Mbit/s and 50 ms, empty cache", seen.interactive, "ms", Goal::AtMost(1000.0));
    figures.add("sorts and filters while rows changed", seen.actions, "times", Goal::AtLeast(size.count(30).into()));
    figures.add("costliest task meanwhile, in CPU time", seen.trace.costliest, "ms", Goal::AtMost(BLOCKED));
    figures.add("longest task meanwhile, by the wall clock", seen.trace.longest, "ms", Goal::AtMost(BLOCKED));
    figures.add("longest task over 50 ms, by the page's own observer", seen.observed, "ms", Goal::Exactly(0.0));
    figures.note(&format!(
        "in {} s {} tasks of the main thread, {:.0} rows changed, {:.1} % of it busy; while it loaded the longest took {:.0} ms",
        size.time(WATCHED).as_secs(),
        seen.trace.tasks,
        seen.changes,
        seen.trace.busy * 100.0,
        seen.trace.longest_of_load,
    ));
    figures.add("5,000 lines of a log, longest block of the main thread", seen.log.0, "ms", Goal::AtMost(BLOCKED));
    figures.add("from the click until they are drawn", seen.log.1, "ms", Goal::AtMost(500.0));

    let (share, bytes) =
        driver.drive(move |runtime, fleet| runtime.block_on(measure_open_pages(fleet, size, &cookies)))?;
    figures.add("ten open pages, as a share of one core of the controller", share * 100.0, "%", Goal::AtMost(5.0));
    figures.note(&format!("each of them was sent {:.1} KiB a second", bytes / 1024.0));
    Ok(())
}

/// Returns the controller's public key pin for Chromium.
pub(crate) fn spki_pin(fleet: &Fleet) -> Result<String, Failure> {
    let key = std::fs::read_to_string(fleet.site.file("controller/tls/endpoint.key"))?;
    Ok(base64(Digest::of(PrivateKey::from_pem(&key)?.public().der()).as_bytes()))
}

pub(crate) fn page(fleet: &Fleet) -> Result<Page, Failure> {
    let address = fleet.site.address;
    let origin = format!("https://localhost:{}", address.port()).parse()?;
    Ok(Page { origin, target: Dialer::new(address, "localhost", &fleet.site.root_pem()?)? })
}

/// Runs the nodes until `work` completes.
async fn with_running_nodes<T>(
    fleet: &mut Fleet,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let nodes = std::mem::take(&mut fleet.nodes);
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let mut living = JoinSet::new();
    for (number, node) in (0..).zip(nodes) {
        let mut stopped = stopped.clone();
        living.spawn(async move { run_node(number, node, &mut stopped).await });
    }
    let result = work.await;
    stop.send_replace(true);
    while let Some(node) = living.join_next().await {
        fleet.nodes.push(node??);
    }
    result
}

/// Runs one node, with different readings each time.
async fn run_node(
    number: u32,
    mut node: SimNode,
    stop: &mut tokio::sync::watch::Receiver<bool>,
) -> Result<SimNode, Failure> {
    node.orders = (number < HEALTHY).then(up_to_date_report);
    let mut seed = number.wrapping_mul(7919);
    loop {
        seed = seed.wrapping_mul(1_103_515_245).wrapping_add(12_345);
        let pause = SOONEST + Duration::from_millis(u64::from((seed >> 8) % SPREAD));
        if timeout(pause, stop.changed()).await.is_ok() {
            return Ok(node);
        }
        node.load = f64::from((seed >> 16) % 160) / 10.0;
        let status = send_heartbeat(&mut node).await?;
        if !status.is_success() {
            return Err(format!("a heartbeat was answered with {status}").into());
        }
    }
}

/// Measures one page in Chromium.
async fn measure_page(fleet: &mut Fleet, size: Size, person: Person) -> Result<PageMetrics, Failure> {
    let page = page(fleet)?;
    let pin = spki_pin(fleet)?;
    with_running_nodes(fleet, async {
        sleep(size.time(WARM)).await;
        // Off the runtime, so that the nodes keep running while the browser blocks.
        tokio::task::spawn_blocking(move || observe_in_browser(&page, &pin, size, &person)).await?
    })
    .await
}

/// Opens the list as `person`, and watches what the browser does with it.
fn observe_in_browser(page: &Page, pin: &str, size: Size, person: &Person) -> Result<PageMetrics, Failure> {
    // The controller has CPU 0 and the nodes CPU 1; a browser takes what is left of both.
    cost::unpin()?;
    let home = Scratch::new("bench-page")?;
    // The browser does not trust this site's root, so pin the certificate's key instead.
    let file = home.path().join("trace.json");
    let arguments = [
        format!("--ignore-certificate-errors-spki-list={pin}"),
        "--trace-startup=toplevel,blink.user_timing".to_owned(),
        "--trace-startup-format=json".to_owned(),
        // Until the browser exits.
        "--trace-startup-duration=0".to_owned(),
        format!("--trace-startup-file={}", file.display()),
    ];
    let origin = page.origin.as_str();
    let browser = Browser::new(&BrowserOptions { origin, home: home.path(), arguments: &arguments, network: true })?;
    browser.set_cookie(&person.cookie)?;
    let window = json!({"width": 1280, "height": 800, "deviceScaleFactor": 1, "mobile": false});
    browser.devtools("Emulation.setDeviceMetricsOverride", window)?;
    browser.take_transfer_sizes()?;
    browser.navigate("/")?;
    browser.wait_for_path("/")?;
    let rows = browser.run("return document.querySelectorAll('tr[data-node]').length")?;
    if rows != size.count(NODES) {
        return Err(format!("the page has {rows} rows: {}", browser.text()?).into());
    }
    browser.wait_for_text("live since")?;
    // Bytes count up to this point, and tasks from here on.
    let loaded = browser.take_transfer_sizes()?.iter().sum();
    let rows_in_view = serde_json::from_value(browser.run(ROWS_IN_VIEW)?)?;
    browser.run(OBSERVE)?;
    browser.run(SORT_AND_FILTER)?;
    std::thread::park_timeout(size.time(WATCHED));
    let result = browser.run("clearInterval(window.busy); return [window.longest, window.changes, window.actions]")?;
    let number = |at: usize| result.get(at).and_then(Value::as_f64).ok_or_else(|| Failure::from(format!("{result}")));
    let (observed, changes, actions) = (number(0)?, number(1)?, number(2)?);
    browser.run("performance.mark('lucia-watched-end')")?;
    browser.navigate("/logs")?;
    let log = serde_json::from_value(browser.run_async(LOG)?)?;
    let interactive = time_to_interactive(&browser)?;
    // The reply may be lost, since the browser exits.
    let _ = browser.devtools("Browser.close", json!({}));
    // The file is renamed into place once it is complete.
    wait_every(Duration::from_millis(100), lucia_browser::TIMEOUT, || file.exists().then_some(())).ok_or("no trace")?;
    let trace = Trace::read(&std::fs::read(&file)?)?;
    Ok(PageMetrics { log, loaded, observed, changes, rows_in_view, actions, interactive, trace })
}

/// Loads the list over a slow link. Returns the milliseconds until it was drawn and its script was ready.
fn time_to_interactive(browser: &Browser) -> Result<f64, Failure> {
    const ROUND_TRIP: f64 = 50.0;
    let link = json!({"offline": false, "latency": ROUND_TRIP, "downloadThroughput": 2_500_000, "uploadThroughput": 2_500_000});
    browser.devtools("Network.clearBrowserCache", json!({}))?;
    browser.devtools("Network.emulateNetworkConditions", link)?;
    browser.navigate("/")?;
    let marks = "return ['lucia-interactive', 'first-contentful-paint'].map((name) => performance.getEntriesByName(name)[0]?.startTime)";
    browser.wait_until("the list", |browser| Ok(serde_json::from_value::<(f64, f64)>(browser.run(marks)?).is_ok()))?;
    let (ready, drawn): (f64, f64) = serde_json::from_value(browser.run(marks)?)?;
    // Chromium delays requests but not handshakes: add TCP and TLS, for the first connection and for those opened next.
    Ok(ready.max(drawn) + 4.0 * ROUND_TRIP)
}

/// Sorts the healthy nodes to the top, because a row with a finding is as high as its text.
const ROWS_IN_VIEW: &str = "document.querySelector('thead .state button').click();
    return [...document.querySelectorAll('tr[data-node]')].filter((row) => row.getBoundingClientRect().bottom <= innerHeight).length";

/// Twice a second: sorts by another column, or filters, or selects everything.
const SORT_AND_FILTER: &str = "window.actions = 0;
    const click = (css) => () => document.querySelector(css).click();
    const type = (value) => () => Object.assign(document.getElementById('fleet-filter'), { value }).dispatchEvent(new Event('input'));
    const steps = [click('thead .name button'), click('thead .name button'), type('1'), type('12'), type(''), click('#select-all'),
      click('#select-all'), click('thead .state button'), click('thead .load button'), click('thead .load button')];
    window.busy = setInterval(() => { steps[window.actions % steps.length](); window.actions += 1; }, 500);";

/// Makes the page record tasks over 50 ms and each row change, and leaves a mark in the trace.
const OBSERVE: &str = "window.longest = 0; window.changes = 0;
    new PerformanceObserver((list) => {
      for (const entry of list.getEntries()) window.longest = Math.max(window.longest, entry.duration);
    }).observe({ type: 'longtask' });
    new MutationObserver((list) => { window.changes += new Set(list.map((one) => (one.target.parentElement ?? one.target)
      .closest?.('tr[data-node]')).filter(Boolean)).size; })
      .observe(document.querySelector('main'), { subtree: true, childList: true, characterData: true, attributes: true });
    performance.mark('lucia-watched');";

/// Shows 5,000 lines from a stand-in for the controller. Returns, in milliseconds, the longest wait of a timer and the time
/// until the lines were drawn.
const LOG: &str = "const done = arguments[arguments.length - 1];
    const by = (id) => document.getElementById(id);
    const lines = Array.from({ length: 5000 }, (_, n) => ({ at: '2026-12-25T10:00:00Z', text: `GET /item/${n} 200` }));
    const answer = JSON.stringify({ logs: { lines, position: 'a' } });
    window.fetch = async () => new Response(answer);
    by('node').selectedIndex = 1;
    const start = performance.now();
    let [last, longest, drawn] = [start, 0, null];
    setInterval(() => { longest = Math.max(longest, performance.now() - last); last = performance.now(); }, 1);
    new MutationObserver(() => requestAnimationFrame(() => setTimeout(() => { drawn ??= performance.now() - start; })))
      .observe(by('log'), { childList: true });
    by('logs-form').requestSubmit();
    setTimeout(() => done([longest, drawn]), 1000);";

/// The share of a core that ten readers cost, and the bytes a second that each was sent.
async fn measure_open_pages(fleet: &mut Fleet, size: Size, cookies: &[String]) -> Result<(f64, f64), Failure> {
    let page = page(fleet)?;
    let pid = fleet.controller.pid();
    with_running_nodes(fleet, async {
        sleep(size.time(WARM)).await;
        let (mut without, mut with, mut bytes) = (Duration::ZERO, Duration::ZERO, 0);
        for _ in 0..2 {
            let before = cost::process_time(pid)?;
            sleep(size.time(READ)).await;
            without += cost::process_time(pid)? - before;

            let heard = Arc::new(AtomicU64::new(0));
            let mut readers = JoinSet::new();
            for cookie in cookies {
                readers.spawn(read_event_stream(page.target.clone(), cookie.clone(), Arc::clone(&heard)));
            }
            // A new reader first receives what it missed, so start measuring after that.
            sleep(size.time(Duration::from_secs(4))).await;
            let (before, heard_before) = (cost::process_time(pid)?, heard.load(Ordering::Relaxed));
            sleep(size.time(READ)).await;
            with += cost::process_time(pid)? - before;
            bytes += heard.load(Ordering::Relaxed) - heard_before;
            if let Some(ended) = readers.try_join_next() {
                return Err(format!("a page was let go: {ended:?}").into());
            }
            readers.shutdown().await;
        }
        let watched = 2.0 * size.time(READ).as_secs_f64();
        let share = (with.as_secs_f64() - without.as_secs_f64()) / watched;
        #[expect(clippy::cast_precision_loss, reason = "bytes of a minute are far below 2^53")]
        let each = bytes as f64 / watched / cookies.len() as f64;
        Ok((share, each))
    })
    .await
}

/// Acts as an open page: reads changes forever.
async fn read_event_stream(target: Dialer, cookie: String, heard: Arc<AtomicU64>) -> Result<(), Failure> {
    let mut stream = target.connect_tls().await?;
    let request = format!("GET /api/host/stream HTTP/1.1\r\nHost: localhost\r\nCookie: {cookie}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut bytes = vec![0; 64 * 1024];
    let mut first = true;
    loop {
        let count = stream.read(&mut bytes).await?;
        if count == 0 {
            return Ok(());
        }
        if std::mem::take(&mut first) && !bytes.starts_with(b"HTTP/1.1 200 ") {
            return Err(String::from_utf8_lossy(bytes.get(..count).unwrap_or_default()).into_owned().into());
        }
        heard.fetch_add(u64::try_from(count)?, Ordering::Relaxed);
    }
}
