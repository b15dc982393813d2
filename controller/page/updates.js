// Checking and installing updates.
import { call, look } from './call.js';
import { saveFile } from './export.js';
import { refresh } from './refresh.js';
import { by, openDialog, showNotice } from './notice.js';

export const pause = (ms) => new Promise((go) => setTimeout(go, ms));
export const ask = (node, kind, body = {}) => call('POST', `/api/host/nodes/${node}/asks`, { kind, body: JSON.stringify(body) });
export function element(name, properties, ...children) {
  const made = Object.assign(document.createElement(name), properties);
  made.append(...children);
  return made;
}

// Drafts a job in waves, by the fields of the form, and opens its page.
export async function draftRollout(kind, nodes, body) {
  const rules = { pauseSeconds: by('pause').valueAsNumber * 60, stopAfter: by('stop-after').valueAsNumber };
  const form = { kind, nodes, body: JSON.stringify(body), first: by('first').value, then: by('then').value, rules };
  location.assign(`/orders/${(await call('POST', '/api/host/rollout-drafts', form)).code}`);
}

const rows = (css = '') => [...document.querySelectorAll(`tr[data-node]${css}`)];
const idOf = (row) => row.dataset.node;
// The chosen rows by id. In a paged list, some are not on this page.
const choice = new Map();
const isPaged = () => Boolean(document.querySelector('[data-paged]'));

function showChoice() {
  if (!by('chosen')) return;
  for (const row of rows()) row.querySelector('input').checked = choice.has(idOf(row));
  by('chosen').textContent = `${selected().length || 'none'} selected`;
}

function choose(chosenRows) {
  choice.clear();
  for (const row of chosenRows) choice.set(idOf(row), row.cloneNode(true));
  showChoice();
}

const selected = () => (isPaged() ? [...choice.values()] : rows(':has(:checked)'));

function chosen(otherwise = []) {
  const found = selected();
  if (found.length === 0) found.push(...otherwise);
  if (found.length === 0) throw new Error('Select at least one node.');
  return found;
}

const queryWith = (changes) => `?${new URLSearchParams({ ...Object.fromEntries(new URLSearchParams(location.search)), ...changes })}`;

async function showPage(changes) {
  history.replaceState(null, '', queryWith(changes));
  await refresh();
  showChoice();
}

// Returns the rows of every page that match this filter.
async function fetchRows(q) {
  const found = [];
  for (let page = 1, count = 1; found.length < count && page <= 50; page += 1) {
    const next = await look(`/updates${queryWith({ q, page, rows: 500 })}`);
    if (!next) throw new Error('The list could not be read. Try again.');
    found.push(...next.querySelectorAll('tr[data-node]'));
    ({ count } = next.querySelector('[data-count]').dataset);
  }
  return found;
}

function plan() {
  const { length } = chosen();
  by('install').textContent = `Install updates on ${length} server${length === 1 ? '' : 's'}`;
  openDialog();
}

async function check(nodes, button) {
  const news = new Map();
  const words = ({ checkUpdates }) => (checkUpdates.started ? 'Check started.' : 'Already checked within the last 10 minutes.');
  for (const [id, name] of nodes) {
    // The pause keeps a large fleet under the controller's rate limit.
    const [text] = await Promise.all([ask(id, 'check-updates').then(words, (error) => error.message.replace(name, 'NODE')), pause(50)]);
    news.set(text, [...news.get(text) ?? [], name]);
    showNotice([...news].map(([what, names]) => `${names.length > 3 ? `${names.length} nodes` : names.join(', ')}: ${what}`).join(' · '), false, button);
  }
  await refresh();
}

// The controller has only the first packages, so the whole list comes from the node.
async function savePackages(button) {
  const lines = [];
  for (let first; ;) {
    const { checkUpdates } = await ask(button.closest('[data-id]').dataset.id, 'check-updates', { from: lines.length });
    first ??= checkUpdates;
    if (checkUpdates.checkedAt !== first.checkedAt) throw new Error('The server has just counted again. Try again.');
    if (!checkUpdates.packages?.length || lines.length > 100000) break;
    lines.push(...checkUpdates.packages.map((it) => `${it.name} ${it.current} -> ${it.candidate}${it.security ? ' (security)' : ''}\n`));
  }
  return saveFile(new Blob(lines, { type: 'text/plain' }), 'lucia-packages.txt', button);
}

export const ACTS = {
  'all-packages': savePackages,
  start: async (part) => {
    if (isPaged()) {
      by('list-filter').value = new URLSearchParams(location.search).get('q') ?? '';
      by('list-filter').addEventListener('input', () => showPage({ q: by('list-filter').value, page: 1 }));
    }
    if (!by('install-form')) return;
    document.addEventListener('lucia-refreshed', showChoice);
    part.addEventListener('change', ({ target }) => {
      const row = target.closest('tr[data-node]');
      if (row && target.checked) choice.set(idOf(row), row.cloneNode(true));
      else if (row) choice.delete(idOf(row));
      showChoice();
    });
    const given = new URLSearchParams(location.hash.slice(1));
    const nodes = given.get('nodes')?.split(',');
    for (const field of by('install-form').elements) {
      if (given.has(field.id)) Object.assign(field, { value: given.get(field.id), checked: given.get(field.id) === 'true' });
    }
    const all = nodes && isPaged() ? await fetchRows('') : rows();
    choose(all.filter((row) => nodes?.includes(idOf(row)) ?? row.querySelector(':checked')));
    if (nodes) plan();
  },
  plan,
  'choose-shown': () => choose(rows(':not([hidden])')),
  'choose-matching': async () => choose(await fetchRows(by('list-filter').value)),
  'choose-none': () => choose([]),
  'turn-page': ({ dataset }) => showPage({ page: dataset.number }),
  'check-one': async (button) => {
    await check([[button.closest('[data-id]').dataset.id, document.querySelector('h1').textContent]], button);
    for (const seconds of [3, 10, 30]) setTimeout(refresh, seconds * 1000);
  },
  'check-chosen': (button) => check(chosen(rows(':not([hidden])')).map((row) => [idOf(row), row.querySelector('a').textContent]), button),
  reboot: () => location.assign(`/restart#nodes=${chosen().map(idOf)}`),
  'install-form': async () => {
    // An offline node would hold up the waves after it.
    const isOffline = (row) => row.lastElementChild.textContent.startsWith('offline');
    const nodes = chosen().sort((a, b) => isOffline(a) - isOffline(b)).map(idOf);
    await draftRollout('install-updates', nodes, { scope: by('scope').value, heldToo: by('held-too').checked, reboot: by('reboot').value || undefined, restartServices: by('restart-services').checked || undefined });
  },
  'cancel-rollout': async ({ dataset }) => {
    if (!confirm('Cancel the waves that have not started? Running jobs finish.')) return;
    await call('DELETE', `/api/host/rollouts/${dataset.code}`);
    await refresh();
  },
};
