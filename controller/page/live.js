// The stream of changes, and whether what is shown is live.
import { hear, refresh } from './refresh.js';
import { by, main } from './notice.js';

const NOT_LIVE = ', not live: cannot reach the controller, retrying';
function isLive(yes) {
  by('live').textContent = yes ? ', and live since then' : NOT_LIVE;
  main.classList.toggle('old', !yes);
  if (yes) by('away').hidden = true;
}

// Missed ticks after which the page is no longer live.
const MISSED = 3;

function live() {
  const source = new EventSource('/api/host/stream');
  // A connection can die silently, so only ticks prove that it is alive.
  let due = Infinity;
  const watch = setInterval(() => {
    if (performance.now() < due) return;
    over();
    by('away').hidden = false;
    setTimeout(live, 1000);
  }, 1000);
  const over = () => {
    clearInterval(watch);
    source.close();
    isLive(false);
  };
  source.addEventListener('open', () => { due = performance.now() + 30000; });
  source.addEventListener('tick', (event) => {
    const { at, every } = JSON.parse(event.data);
    due = hear(at) + MISSED * every * 1000;
    isLive(true);
  });
  source.addEventListener('nodes', (event) => {
    const server = document.querySelector('[data-live="server"]');
    const { rows } = JSON.parse(event.data);
    if (rows.some(({ id }) => id === server?.dataset.node)) refresh();
    document.dispatchEvent(new CustomEvent('lucia-rows', { detail: rows }));
  });
  // In a large fleet this comes every few seconds, instead of the rows.
  source.addEventListener('poll', () => {
    if (!document.hidden && document.querySelector('[data-live="paged"], [data-live="server"]')) refresh();
  });
  // Also sent on connecting, because the document may be older than the stream.
  source.addEventListener('list', (event) => {
    if (String(JSON.parse(event.data).sequence) !== main.dataset.sequence) refresh();
  });
  // An order or a label has changed.
  source.addEventListener('orders', () => {
    // A large list is costly, and is polled again once the tab is visible.
    if (!document.hidden || !document.querySelector('[data-live="paged"]')) refresh();
  });
  source.addEventListener('error', () => {
    isLive(false);
    due = Infinity;
    // Wait out a restart. A refusal does not mean that the controller is unreachable.
    setTimeout(() => { by('away').hidden = source.readyState !== EventSource.CONNECTING; }, 5000);
    // An EventSource reconnects after a network error, but not after a refusal.
    if (source.readyState === EventSource.CLOSED) {
      over();
      // A restart ends every session. If that is the reason, this leads to the sign-in.
      refresh();
      setTimeout(live, 30000);
    }
  });
}

if (main.dataset.signed === 'yes' && document.querySelector('[data-live]')) {
  live();
  // The stream does not cover everything, so some parts poll while the tab is visible.
  setInterval(() => {
    if (!document.hidden && document.querySelector('[data-poll]')) refresh();
  }, 4000);
}
