// Fetches the document again and applies what changed. Times keep counting between refreshes.
import { look } from './call.js';
import { by, main, notice } from './notice.js';
import { SLICE, filterLists } from './servers.js';
import { agree, standing } from './standing.js';
import { localize } from './time.js';

localize(document);

const keyOf = (node) => node.dataset?.node ?? node.dataset?.key ?? (node.nodeName === 'OPTION' ? node.value : undefined);

// Updates `old` in place to match `fresh`, which keeps focus, scroll position and typed input.
// It yields after each element, so that hundreds of rows do not block input.
function* morph(old, fresh) {
  if ('own' in old.dataset || old.isPressed || old.isEqualNode(fresh)) return;
  // What a reader has filtered out or unfolded stays that way.
  if (old.matches('tr, .choose li')) fresh.hidden = old.hidden;
  if (old.nodeName === 'DETAILS') fresh.open = old.open;
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  yield* morphChildren(old, fresh);
}

function* morphChildren(old, fresh) {
  const byKey = ({ children }) => new Map([...children].filter(keyOf).map((child) => [keyOf(child), child]));
  const [keyed, wanted] = [byKey(old), byKey(fresh)];
  // What has gone goes first, because moving the others past it would take the focus from them.
  for (const [key, child] of keyed) if (!wanted.has(key)) child.remove();
  fresh.prepend(...[...keyed].filter(([key, child]) => child.isPinned && wanted.has(key)).map(([key]) => wanted.get(key)));
  // A message next to a button stays there.
  const past = (node) => (node === notice ? node.nextSibling : node);
  const drop = (node) => {
    const next = past(node.nextSibling);
    node.remove();
    return next;
  };
  let at = past(old.firstChild);
  for (const want of [...fresh.childNodes]) {
    const key = keyOf(want);
    const have = key ? keyed.get(key) : at;
    // The line breaks that stood between them.
    while (key && have && at?.nodeType === Node.TEXT_NODE) at = drop(at);
    if (!have || have.nodeName !== want.nodeName || keyOf(have) !== key) {
      old.insertBefore(document.adoptNode(want), at);
      continue;
    }
    if (have === at) at = past(at.nextSibling);
    else old.insertBefore(have, at);
    if (have.nodeType === Node.ELEMENT_NODE) yield* morph(have, want);
    else if (have.data !== want.data) have.data = want.data;
    yield;
  }
  while (at) at = drop(at);
}

// Applies what a script has drawn, in the same way.
export const redraw = (old, fresh) => Array.from(morphChildren(old, fresh));

const pause = () => new Promise((go) => setTimeout(go));

async function inSlices(steps) {
  let until = performance.now() + SLICE;
  while (!steps.next().done) {
    if (performance.now() < until) continue;
    agree(standing());
    await pause();
    until = performance.now() + SLICE;
  }
}

// The live parts of a document. The first one identifies its subject.
const partsOf = (one) => [...one.querySelectorAll('[data-live]')].map(({ dataset }) => dataset.live);

// Every list of choices follows the document, wherever it is. What was chosen stays.
function refreshChoices(next) {
  for (const old of main.querySelectorAll('select[id]:not([data-own])')) {
    const [fresh, { value }] = [next.getElementById(old.id), old];
    if (!fresh || fresh.isEqualNode(old)) continue;
    // A copy, because a live part around the list still needs the original.
    redraw(old, fresh.cloneNode(true));
    // A choice that has gone must not become another one unnoticed.
    old.value = value;
    old.required ||= old.selectedIndex < 0 && !old.querySelector('[value=""]');
  }
}

// A call during a refresh queues one more, and waits for it.
let refreshing = null;
let again = false;
export function refresh() {
  again = true;
  refreshing ??= (async () => {
    while (again) {
      await new Promise((go) => setTimeout(go, 250));
      again = false;
      const next = await look(location.pathname + location.search);
      if (!next) throw new Error('no document');
      // Other parts need other scripts. Typed input survives the reload.
      if (String(partsOf(next)) !== String(partsOf(document))) {
        // If the subject changed or is gone, start at the top, which says what happened.
        if (partsOf(next)[0] !== partsOf(document)[0]) history.scrollRestoration = 'manual';
        location.reload();
        return;
      }
      localize(next);
      refreshChoices(next);
      document.title = next.title;
      if (next.getElementById('to-sign')) by('to-sign')?.replaceWith(next.getElementById('to-sign'));
      const [heading, title] = [document, next].map((one) => one.querySelector('h1'));
      if (heading.textContent !== title.textContent) heading.textContent = title.textContent;
      for (const old of document.querySelectorAll('[data-live]')) {
        const fresh = next.querySelector(`[data-live="${old.dataset.live}"]`);
        await pause();
        if (fresh) await inSlices(morph(old, fresh));
        agree(standing());
      }
      // Hide the form if the machine was approved elsewhere.
      if (by('approve-form') && !by('compare')) by('approve-form').closest('section').hidden = true;
      const asOf = next.getElementById('as-of');
      by('as-of').textContent = asOf?.textContent ?? '';
      hear(asOf?.dateTime);
      main.dataset.sequence = next.getElementById('main')?.dataset.sequence ?? '';
      filterLists();
      countDown();
      document.dispatchEvent(new CustomEvent('lucia-refreshed', { detail: next }));
    }
  })().catch(() => { document.dispatchEvent(new Event('lucia-refresh-failed')); }).finally(() => { refreshing = null; });
  return refreshing;
}

// Counts down the time in which new machines are accepted.
let counted = null;
function countDown() {
  const shown = by('countdown');
  if (!shown) return;
  const started = performance.now();
  counted = { shown, left: Number(shown.dataset.left), started };
}
countDown();
setInterval(() => {
  if (!counted?.shown.isConnected) return;
  const left = Math.max(0, Math.round(counted.left - (performance.now() - counted.started) / 1000));
  counted.shown.textContent = `${Math.floor(left / 60)}:${String(left % 60).padStart(2, '0')}`;
  if (left === 0) {
    counted = null;
    refresh();
  }
}, 1000);

// The controller's last reported time, and when this browser received it.
let clock = null;
export function hear(at) {
  clock = { at: Date.parse(at), heard: performance.now() };
  return clock.heard;
}
hear(by('as-of').dateTime);

// The same format as the controller's.
const spanOf = (secs) => {
  const [days, hours, minutes] = [secs / 86400, secs / 3600 % 24, secs / 60 % 60].map(Math.floor);
  if (days) return hours ? `${days} d ${hours} h` : `${days} d`;
  if (hours) return minutes ? `${hours} h ${minutes} min` : `${hours} h`;
  return minutes ? `${minutes} min` : `${secs} s`;
};

// Keeps "5 min ago" current, even while the controller is unreachable.
function countOn() {
  const now = clock.at + performance.now() - clock.heard;
  for (const time of main.querySelectorAll('time[datetime]')) {
    if (!/( ago|just now)$/.test(time.textContent)) continue;
    const secs = Math.floor((now - Date.parse(time.dateTime)) / 1000);
    const words = secs > 0 ? `${spanOf(secs)} ago` : 'just now';
    if (time.textContent !== words) time.textContent = words;
  }
}
setInterval(countOn, 1000);
