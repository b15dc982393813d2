// The script of the list of servers: live rows, sorting, filters, columns, selection and keys.
import './lucia.js';
import { by } from './notice.js';
import { refresh } from './refresh.js';
import { SLICE, matches } from './servers.js';

const table = document.querySelector('.nodes');
const [body, filter, menu] = [table.tBodies[0], by('fleet-filter'), by('columns')];
const heads = new Map([...table.tHead.querySelectorAll('th')].map((head) => [head.className, head]));
const counts = [...document.querySelectorAll('[data-only]')];
const rows = new Map();
// In a paged list the controller filters, sorts and counts, and each change of the view fetches the document again.
const isPaged = Boolean(document.querySelector('[data-live="paged"]'));
const pageButtons = [...document.querySelectorAll('[data-page]')];
let positions = new Map([...body.rows].map((row, at) => [row.dataset.node, at]));

const cell = (row, column) => row.cells[heads.get(column).cellIndex];
const marks = (row) => row.querySelector('.marks');
// The marks share the last cell, and are not part of its text.
const text = (row, column) => (column === 'look' ? cell(row, column).firstChild?.data ?? '' : cell(row, column).textContent).trim();
const link = (row) => row.querySelector('a');
const box = (row) => row.querySelector('input');
const has = (row, flag) => !flag || row.dataset.flags.split(' ').includes(flag);
const visible = () => [...body.rows].filter((row) => !row.hidden);
// Writing an unchanged value would still cost a layout.
const set = (object, name, value) => { if (object[name] !== value) object[name] = value; };

// The view is kept in the address, so it survives Back and can be shared.
const DEFAULTS = { q: '', only: '', sort: 'state', order: 'ascending', rows: '', page: '' };
const view = { ...DEFAULTS };

const hasHashView = () => location.hash.includes('=');

function readAddress() {
  const given = new URLSearchParams(hasHashView() ? location.hash.slice(1) : location.search);
  for (const name in DEFAULTS) view[name] = given.get(name) ?? DEFAULTS[name];
  if (!heads.has(view.sort)) view.sort = DEFAULTS.sort;
  if (view.order !== 'descending') view.order = DEFAULTS.order;
  if (!counts.some(({ dataset }) => dataset.only === view.only)) view.only = '';
  filter.value = view.q;
  // A bookmark from when the fleet was small.
  if (isPaged && hasHashView()) change({});
  sort();
  show();
}

function change(changes) {
  Object.assign(view, { page: isPaged ? '1' : '' }, changes);
  set(filter, 'value', view.q);
  if (changes.sort) sort();
  show();
  const query = String(new URLSearchParams(Object.entries(view).filter(([name, value]) => value !== DEFAULTS[name])));
  history.replaceState(null, '', query ? `${isPaged ? '?' : '#'}${query}` : location.pathname);
  if (isPaged) refresh();
}

// After rows have moved, the browser would lay out several windows full of them in one frame. So those in view are drawn
// first, and the others a few in each following frame, nearest first.
const [ROWS_AT_FIRST, ROWS_PER_FRAME] = [26, 8];
let queue = [];
let frame = 0;
let isPlanned = false;

function draw(count) {
  for (const { row } of queue.splice(0, count)) row.classList.remove('later');
}

function drawInSteps() {
  if (isPlanned) return;
  isPlanned = true;
  queueMicrotask(() => {
    isPlanned = false;
    for (const row of rows.values()) row.classList.toggle('later', !row.contains(document.activeElement));
    const height = innerHeight;
    const distance = ({ top, bottom }) => Math.max(0, -bottom, top - height);
    queue = visible().map((row) => ({ row, away: distance(row.getBoundingClientRect()) })).sort((a, b) => a.away - b.away);
    draw(ROWS_AT_FIRST);
    const next = (count) => {
      draw(count);
      if (queue.length > 0) frame = requestAnimationFrame(() => next(ROWS_PER_FRAME));
    };
    cancelAnimationFrame(frame);
    frame = requestAnimationFrame(() => next(0));
  });
}

// Sorting. A missing value is null, and comes last in both directions.
const { compare } = new Intl.Collator('en', { numeric: true });
const SECONDS = { s: 1, min: 60, h: 3600, d: 86400 };
const number = (words) => parseFloat(words) || 0;
const seconds = (words) => [...words.matchAll(/(\d+) (\w+)/g)].reduce((sum, [, count, unit]) => sum + count * SECONDS[unit], 0);
const NUMBERS = { cpu: number, load: number, memory: number, storage: number, temperature: number, updates: number, uptime: seconds, certificate: seconds };

function sortKey(row) {
  if (isPaged) return positions.get(row.dataset.node) ?? null;
  if (view.sort === 'state') return Number(row.dataset.rank);
  const words = text(row, view.sort);
  return words === '' || words === '–' ? null : NUMBERS[view.sort]?.(words) ?? words;
}

function sort() {
  const sign = isPaged || view.order === 'ascending' ? 1 : -1;
  const order = (a, b) => (a === null || b === null ? (a === null) - (b === null) : sign * (typeof a === 'number' ? a - b : compare(a, b)));
  const keyed = [...rows.values()].map((row) => ({ row, key: sortKey(row), name: link(row).textContent }));
  keyed.sort((a, b) => order(a.key, b.key) || compare(a.name, b.name));
  // Moving a row would take the focus from it, so the others move around that one.
  const focused = document.activeElement.closest('tbody tr');
  const placed = new Set();
  let [at, moved] = [body.firstElementChild, false];
  for (const { row } of keyed) {
    while (placed.has(at)) at = at.nextElementSibling;
    if (row === at || row === focused) at = row.nextElementSibling;
    else moved = body.insertBefore(row, at);
    placed.add(row);
  }
  if (moved) drawInSteps();
  for (const [column, head] of heads) set(head, 'ariaSort', column === view.sort ? view.order : null);
}

const searchedText = (row) => ['name', 'state', 'labels', 'system', 'address'].map((column) => text(row, column)).join(' ');

const countIn = (root, flag) => root.querySelector(`[data-only="${flag}"] strong`).textContent;

function show() {
  const all = [...rows.values()];
  const passes = (row) => has(row, view.only) && (!view.q || matches(searchedText(row), view.q));
  const changed = all.filter((row) => row.hidden === (isPaged ? positions.has(row.dataset.node) : passes(row)));
  for (const row of changed) row.hidden = !row.hidden;
  if (changed.length > 0) drawInSteps();
  const count = (flag) => (isPaged ? Number(countIn(document, flag)) : all.filter((row) => has(row, flag)).length);
  for (const button of counts) {
    const { only } = button.dataset;
    set(button.firstChild, 'textContent', String(count(only)));
    set(button, 'hidden', count(only) === 0 && only !== view.only);
    set(button, 'ariaPressed', String(only === view.only));
  }
  const shown = visible();
  if (!isPaged) set(by('matching'), 'textContent', shown.length < all.length ? `${shown.length} of ${all.length} shown` : '');
  set(by('no-match'), 'hidden', shown.length > 0);
  const toDo = count('attention') + Number(document.querySelector('[data-undecided]')?.dataset.undecided ?? 0);
  set(document, 'title', document.title.replace(/^(\(\d+\) )?/, toDo ? `(${toDo}) ` : ''));
  if (!shown.includes(current)) makeCurrent(shown[0]);
  showSelection();
}

// Selection.
const selected = () => [...body.rows].filter((row) => box(row)?.checked);
let anchor = null;

function showSelection() {
  if (!by('selection')) return;
  const [chosen, shown] = [selected(), visible()];
  const hidden = chosen.filter((row) => row.hidden).length;
  set(by('selection'), 'hidden', chosen.length === 0);
  set(by('selected'), 'textContent', `${chosen.length} selected${hidden ? ` (${hidden} ${isPaged ? 'not on this page' : 'hidden by the filter'})` : ''}`);
  for (const action of by('selection').querySelectorAll('a')) set(action, 'hash', `#nodes=${chosen.map((row) => row.dataset.node)}`);
  const ticked = chosen.length - hidden;
  Object.assign(by('select-all'), { checked: ticked > 0 && ticked === shown.length, indeterminate: ticked > 0 && ticked < shown.length });
}

function select(some, checked) {
  for (const row of some) box(row).checked = checked;
  showSelection();
}

// With Shift, everything from the row that was clicked before.
function picked(row, isRange) {
  const shown = visible();
  const ends = [shown.indexOf(isRange && shown.includes(anchor) ? anchor : row), shown.indexOf(row)];
  anchor = row;
  select(shown.slice(Math.min(...ends), Math.max(...ends) + 1), box(row).checked);
}

// Columns. Until the user chooses, the style sheet decides by the window's width.
const STORED = 'lucia-columns';
const columnBoxes = [...menu.querySelectorAll('input')];

function showColumns(chosen) {
  if (chosen === null) delete table.dataset.columns;
  else table.dataset.columns = chosen;
}

function chooseColumns(chosen) {
  showColumns(chosen);
  if (chosen === null) localStorage.removeItem(STORED);
  else localStorage.setItem(STORED, chosen);
}

const tickColumns = () => { for (const one of columnBoxes) one.checked = heads.get(one.value).offsetWidth > 0; };

// Rows. Only one of them is a tab stop; the arrow keys reach the rest.
let current = null;
const tabStop = (row, index) => { for (const control of row?.querySelectorAll('a, input, button') ?? []) control.tabIndex = index; };

function makeCurrent(row) {
  tabStop(current, -1);
  tabStop(row, 0);
  current = row;
}

function focusRow(row) {
  row.classList.remove('later');
  link(row).focus();
}

function drawMeter(row, column) {
  cell(row, column).style.setProperty('--used', `${number(text(row, column))}%`);
}
const METERS = ['cpu', 'memory', 'storage'];

function add(row) {
  rows.set(row.dataset.node, row);
  tabStop(row, -1);
  for (const column of METERS) drawMeter(row, column);
}

function put(row, cells) {
  set(link(row), 'textContent', cells.name);
  if (box(row)) set(box(row), 'ariaLabel', `Select ${cells.name}`);
  for (const column of heads.keys()) {
    if (column === 'name' || !(column in cells) || text(row, column) === cells[column]) continue;
    const target = cell(row, column);
    if (target.firstChild?.nodeType === Node.TEXT_NODE) target.firstChild.data = cells[column];
    else target.prepend(cells[column]);
    if (METERS.includes(column)) drawMeter(row, column);
  }
  if (!cells.marks) marks(row)?.remove();
  else set(marks(row) ?? cell(row, 'look').appendChild(Object.assign(document.createElement('a'), { className: 'marks', href: link(row).href, tabIndex: link(row).tabIndex })), 'textContent', cells.marks);
  set(row.dataset, 'flags', cells.flags);
  set(row.dataset, 'rank', String(cells.rank));
  row.classList.toggle('silent', cells.silent);
  set(cell(row, 'state'), 'className', `state ${cells.tone}`);
  const path = row.querySelector('path');
  if (path.getAttribute('d') !== cells.spark) path.setAttribute('d', cells.spark);
}

// Live changes are applied a few rows at a time, so that typing never stalls. A change waits here until its row exists.
const waiting = new Map();
let working = false;

function work() {
  const until = performance.now() + SLICE;
  for (const [id, cells] of waiting) {
    if (!rows.has(id)) continue;
    waiting.delete(id);
    put(rows.get(id), cells);
    // A timer, because a background tab gets no frames and its title must stay current.
    if (performance.now() > until) {
      setTimeout(work);
      return;
    }
  }
  working = false;
  setTimeout(settle);
}

function settle() {
  // Rows stay where they are while the user points at one or moves through them.
  if (!(matchMedia('(hover)').matches && body.matches(':hover')) && !body.querySelector(':focus-visible')) sort();
  show();
}

function wake() {
  if (!working) setTimeout(work);
  working = true;
}

// Reads a row of a fresh document, in the form that the stream sends.
function cellsOf(row) {
  const texts = Object.fromEntries([...heads.keys()].map((column) => [column, text(row, column)]));
  const [tone, spark] = [cell(row, 'state').classList[1], row.querySelector('path').getAttribute('d')];
  return { ...texts, ...row.dataset, tone, spark, marks: marks(row)?.textContent, silent: row.classList.contains('silent') };
}

function showPage(next, freshRows) {
  positions = new Map([...freshRows.keys()].map((id, at) => [id, at]));
  for (const [id, row] of freshRows) put(rows.get(id), cellsOf(row));
  for (const { dataset, firstChild } of counts) set(firstChild, 'textContent', countIn(next, dataset.only));
  next.querySelectorAll('[data-page]').forEach(({ dataset, disabled }, at) => {
    pageButtons[at].dataset.page = dataset.page;
    pageButtons[at].disabled = disabled;
  });
  set(by('matching'), 'textContent', next.getElementById('matching').textContent);
  sort();
  show();
}

document.addEventListener('lucia-rows', ({ detail }) => {
  if (isPaged) return;
  for (const cells of detail) waiting.set(cells.id, cells);
  wake();
});
// The stream changes cells. Nodes that come or go, and labels, arrive with a fresh document.
document.addEventListener('lucia-refreshed', ({ detail }) => {
  const fresh = new Map([...detail.querySelectorAll('.nodes tbody tr')].map((row) => [row.dataset.node, row]));
  // The role has changed, and the columns with it.
  if (Boolean(detail.getElementById('select-all')) !== Boolean(by('select-all'))) return location.reload();
  // A selected row from another page stays, hidden.
  for (const [id, row] of rows) if (!fresh.has(id) && !(isPaged && box(row)?.checked) && rows.delete(id)) row.remove();
  for (const [id, row] of fresh) {
    if (rows.has(id)) set(cell(rows.get(id), 'labels'), 'textContent', text(row, 'labels'));
    else add(body.appendChild(row));
  }
  return isPaged ? showPage(detail, fresh) : wake();
});

function toggleDetails(row) {
  for (const [column, head] of heads) if (column !== 'name' && column !== 'state') cell(row, column).dataset.name = head.textContent;
  row.querySelector('button').ariaExpanded = row.classList.toggle('open');
}

table.tHead.addEventListener('click', ({ target }) => {
  if (target.id === 'select-all') select(visible(), target.checked);
  const column = target.closest('th')?.className;
  if (!column) return;
  // The first click brings the worst to the top.
  const first = NUMBERS[column] === number ? 'descending' : 'ascending';
  change({ sort: column, order: column !== view.sort ? first : view.order === 'ascending' ? 'descending' : 'ascending' });
});
body.addEventListener('click', ({ target, shiftKey }) => {
  const row = target.closest('tr');
  if (!row || target.closest('a')) return;
  if (target.closest('.pick')) {
    if (target !== box(row)) box(row).checked = !box(row).checked;
    picked(row, shiftKey);
  } else if (row.querySelector('button').offsetWidth > 0) toggleDetails(row);
  else if (getSelection().isCollapsed) link(row).click();
});
body.addEventListener('focusin', ({ target }) => makeCurrent(target.closest('tr')));
// Text that does not fit its cell is shown in full on hover.
body.addEventListener('pointerover', ({ target }) => {
  if (target.matches('td, a')) target.title = target.scrollWidth > target.clientWidth ? target.textContent : '';
});
body.addEventListener('keydown', (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  const shown = visible();
  const at = shown.indexOf(current);
  const to = { ArrowDown: at + 1, j: at + 1, ArrowUp: at - 1, k: at - 1, Home: 0, End: shown.length - 1 }[event.key];
  if (to < 0) filter.focus();
  else if (to !== undefined) focusRow(shown[to] ?? current);
  else if (box(current) && (event.key === 'x' || (event.key === ' ' && event.target.matches('a')))) {
    box(current).checked = !box(current).checked;
    picked(current, event.shiftKey);
  } else return;
  event.preventDefault();
});
filter.addEventListener('input', () => change({ q: filter.value }));
filter.addEventListener('keydown', (event) => {
  const shown = visible();
  if (shown.length === 0 || !['ArrowDown', 'Enter'].includes(event.key)) return;
  event.preventDefault();
  if (event.key === 'Enter' && shown.length === 1) link(shown[0]).click();
  else focusRow(shown[0]);
});
// Each press undoes one thing: the menu, the typed filter, the selection, then every filter.
document.addEventListener('keydown', (event) => {
  if (event.key !== 'Escape') return;
  event.preventDefault();
  if (menu.open) {
    menu.open = false;
    menu.firstChild.focus();
  } else if (event.target === filter && view.q) change({ q: '' });
  else if (selected().length > 0) select(selected(), false);
  else change({ q: '', only: '' });
});
for (const button of counts) button.addEventListener('click', () => change({ only: view.only === button.dataset.only ? '' : button.dataset.only }));
for (const button of pageButtons) {
  button.addEventListener('click', () => {
    change({ page: button.dataset.page });
    scrollTo(0, 0);
  });
}
by('filter-reset').addEventListener('click', () => {
  change({ q: '', only: '' });
  filter.focus();
});
by('select-none')?.addEventListener('click', () => {
  select(selected(), false);
  by('select-all').focus();
});
menu.firstChild.addEventListener('click', tickColumns);
menu.addEventListener('change', () => chooseColumns(columnBoxes.filter((one) => one.checked).map((one) => one.value).join(' ')));
by('columns-reset').addEventListener('click', () => {
  chooseColumns(null);
  tickColumns();
});
document.addEventListener('click', ({ target }) => { if (!menu.contains(target)) menu.open = false; });
window.addEventListener('hashchange', () => location.hash !== '#main' && readAddress());
// The browser restores ticked boxes after Back.
window.addEventListener('pageshow', showSelection);

for (const row of body.rows) add(row);
readAddress();
drawInSteps();
showColumns(localStorage.getItem(STORED));
performance.mark('lucia-interactive');
