// Decides when the document is refreshed, and says whether what it shows is live.
import { hear, refresh } from './refresh.js';
import { by, main } from './notice.js';
import { subscribe } from './stream.js';

// Missed ticks after which the page is no longer live.
const MISSED = 3;
// Milliseconds: for a new stream's first tick, for a restart of the controller, and before a refused stream is tried again.
const [CONNECT, RESTART, RETRY] = [10000, 5000, 30000];
// A visible document is refreshed at every tick. A hidden one, and the list, which gets its rows from the stream, less often.
const SLOW_TICKS = 8;

const isShowing = (name) => Boolean(document.querySelector(`[data-live="${name}"]`));

let [hasTicks, isCurrent, ticks] = [false, true, 0];
// When to open the stream again, and when to warn.
let [due, warnAt] = [performance.now() + CONNECT, Infinity];

function show() {
  const isLive = hasTicks && isCurrent;
  by('live').textContent = isLive ? ', and live since then' : ', not live: cannot reach the controller, retrying';
  main.classList.toggle('old', !isLive);
  warnAt = isLive ? Infinity : Math.min(warnAt, performance.now() + RESTART);
  by('away').hidden = performance.now() < warnAt;
}

// A large list is costly, so it waits until its tab is visible.
const refreshUnlessCostly = () => (document.hidden && isShowing('paged') ? null : refresh());

const HANDLERS = {
  tick: ({ at, every }) => {
    due = hear(at) + MISSED * every * 1000;
    hasTicks = true;
    show();
    ticks += 1;
    if (!isCurrent || ticks % SLOW_TICKS === 0 || !(document.hidden || isShowing('list'))) refreshUnlessCostly();
  },
  nodes: ({ rows }) => {
    const shown = document.querySelector('[data-live="server"]')?.dataset.node;
    if (rows.some(({ id }) => id === shown)) refresh();
    document.dispatchEvent(new CustomEvent('lucia-rows', { detail: rows }));
  },
  // Also sent on connecting, because the document may be older than the stream.
  list: ({ sequence }) => String(sequence) !== main.dataset.sequence && refreshUnlessCostly(),
  // An order or a label has changed.
  orders: refreshUnlessCostly,
  // Some tab is opening the stream, and the others give it time.
  opening: () => { due = performance.now() + CONNECT; },
  lost: () => {
    hasTicks = false;
    show();
  },
  refused: () => {
    HANDLERS.lost();
    due = performance.now() + RETRY;
    // A restart ends every session. If that is the reason, this leads to the sign-in.
    refresh();
  },
};

if (main.dataset.signed === 'yes' && document.querySelector('[data-live]')) {
  const reopen = subscribe((name, data) => HANDLERS[name](data));
  // A connection can die silently, and a browser can freeze the tab that has it. Only ticks prove that it is alive.
  setInterval(() => {
    if (performance.now() >= due) {
      [hasTicks, warnAt] = [false, 0];
      reopen();
    }
    if (warnAt < Infinity) show();
  }, 1000);
  document.addEventListener('visibilitychange', () => !document.hidden && refresh());
  for (const [name, has] of [['lucia-refreshed', true], ['lucia-refresh-failed', false]]) {
    document.addEventListener(name, () => {
      isCurrent = has;
      if (hasTicks || !has) show();
    });
  }
}
