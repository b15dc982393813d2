// Reads and follows a log. The controller has already escaped each line.
import { ask, element, pause } from './updates.js';
import { by, showNotice } from './notice.js';
import { fold } from './text.js';
import { localStamp } from './time.js';

// The browser lays out only the blocks in view, so their size bounds its work.
const BLOCK = { lines: 100, size: 8000 };
const BUFFER_MAX = { lines: 10000, size: 2000000 };
let blocks = [];
let dropped = false;
// Rises with each new request, which ends the loop of the one before.
let reading = 0;
// What the server was asked to search for.
let searched;

const total = (of) => blocks.reduce((sum, block) => sum + of(block), 0);
const setText = (id, text) => { if (by(id).textContent !== text) by(id).textContent = text; };

function draw(changed) {
  const wanted = fold(by('search').value);
  for (const block of changed) {
    const found = wanted ? block.lines.filter((line) => fold(line).includes(wanted)) : block.lines;
    const [text, node] = [found.join('\n'), block.box.firstChild];
    // Appending keeps what the reader has selected.
    if (text.startsWith(node.data)) node.appendData(text.slice(node.length));
    else node.data = text;
    block.found = found.length;
    block.box.style.containIntrinsicHeight = `auto ${found.length}lh`;
    block.box.hidden = found.length === 0;
  }
  const count = total((block) => block.lines.length);
  setText('count', `${wanted ? `${total((block) => block.found)} of ` : ''}${count} line${count === 1 ? '' : 's'}${dropped ? ', older ones dropped' : ''}${wanted && by('search').value.trim() !== searched ? '. Enter searches the whole log.' : ''}`);
}

function add(lines) {
  const changed = new Set();
  for (const line of lines) {
    let block = blocks.at(-1);
    if (!block || block.lines.length >= BLOCK.lines || block.size >= BLOCK.size) {
      block = { lines: [], size: 0, box: by('log').appendChild(element('div', {}, '')) };
      blocks.push(block);
    }
    block.lines.push(line);
    block.size += line.length;
    changed.add(block);
  }
  while (total((block) => block.lines.length) > BUFFER_MAX.lines || total((block) => block.size) > BUFFER_MAX.size) {
    blocks.shift().box.remove();
    dropped = true;
  }
  draw(changed);
}

function request() {
  const instant = (ms) => (Number.isNaN(ms) ? undefined : new Date(ms).toISOString().replace(/\.\d+/, ''));
  const typed = (id) => (by(id).disabled ? undefined : instant(Date.parse(by(id).value)));
  const name = by('source').value || by('other').value.trim();
  const isWhole = /^container:|^(journal|kernel)$|\.(service|socket|timer|mount|automount|swap|path|scope|target)$/.test(name);
  return {
    source: isWhole ? name : `${name}.service`,
    lines: by('lines').valueAsNumber,
    priority: by('priority').value || undefined,
    since: typed('since') ?? instant(Date.now() - 1000 * parseInt(by('range').value, 10)),
    until: typed('until'),
    grep: by('search').value.trim() || undefined,
  };
}

function show({ lines, restarted }) {
  const gap = restarted ? ['--- The log was recreated or rotated. Lines may be missing. ---'] : [];
  add([...gap, ...lines.map(({ at, text }) => `${localStamp(at)}  ${text}`)]);
}

// Shows the fields that the other choices call for.
function showFields() {
  const showField = (id, isShown) => { by(id).closest('p').hidden = by(id).disabled = !isShown; };
  showField('other', by('source').value === '');
  for (const id of ['since', 'until']) showField(id, by('range').value === 'custom');
  by('priority').disabled = (by('source').value || by('other').value).startsWith('container:');
  if (by('priority').disabled) by('priority').value = '';
}

// Lists these sources, and keeps the chosen one even if it is not among them.
function listSources(sources, chosen = by('source').value) {
  const all = [...new Set([chosen, ...sources])].filter((source) => !/^(journal|kernel|)$/.test(source)).sort();
  for (const id of ['units', 'containers']) {
    const own = all.filter((source) => source.startsWith('container:') === (id === 'containers'));
    by(id).replaceChildren(...own.map((source) => new Option(source.replace(/^container:|\.service$/, ''), source)));
    by(id).hidden = own.length === 0;
  }
  by('source').value = chosen;
}

let listedNode = null;
async function loadSources(node) {
  if (node === listedNode) return;
  listedNode = node;
  listSources([]);
  // The node's policy may forbid either list. A name can still be typed.
  const names = (kind, pick) => ask(node, kind).then((view) => pick(view[kind])?.first ?? [], () => []);
  const units = (await names('services', (view) => view.units)).map(({ name }) => name);
  const containers = (await names('containers', (view) => view.containers)).map(({ name }) => `container:${name}`);
  if (node === listedNode) listSources([...units, ...containers]);
}

async function follow(mine, node, body) {
  for (let more = false; mine === reading; await pause(more ? 100 : 1000)) {
    more = false;
    if (document.hidden || !by('follow').checked) continue;
    const { logs, error } = await ask(node, 'logs', body).catch((failure) => ({ error: failure }));
    if (mine !== reading) return;
    // Node, container or controller may be restarting. The position outlives all three.
    setText('log-state', error ? `Retrying. ${error.message}` : '');
    if (error) {
      await pause(2000);
    } else {
      show(logs);
      ({ position: body.position, more } = logs);
    }
  }
}

function describeLimit({ lines, more }, body) {
  if (more) return 'Only the newest 96 KiB fit.';
  if (lines.length === 0) return `No lines of ${body.source} match.`;
  return body.since && lines.length >= body.lines ? `These are the newest ${lines.length} lines of that time. Raise Lines to see more.` : '';
}

// The request for the next page of the chosen time, oldest first.
let paging;
function offerPage(text, next) {
  paging = next;
  Object.assign(by('next-lines'), { textContent: text, hidden: !next });
}

async function readPage() {
  const [mine, { node, body }] = [++reading, paging];
  by('follow').checked = false;
  let logs = { position: body.position };
  // A search may find nothing in a whole page.
  do ({ logs } = await ask(node, 'logs', { ...body, position: logs.position }));
  while (mine === reading && logs.more && logs.lines.length === 0);
  if (mine !== reading) return;
  if (body.position === 'empty') clear();
  show({ ...logs, restarted: logs.restarted && body.position !== 'empty' });
  setText('log-state', logs.more ? '' : 'That is the end of the chosen time.');
  offerPage('Next lines', logs.more && { node, body: { ...body, position: logs.position } });
  by('follow').addEventListener('change', () => mine === reading && update(), { once: true });
}

function clear() {
  [blocks, dropped] = [[], false];
  by('log').replaceChildren();
}

async function read() {
  const [mine, node, body] = [++reading, by('node').value, request()];
  history.replaceState(null, '', `#${new URLSearchParams({ node, source: body.source })}`);
  // A search keeps its field in view.
  by('no-log').hidden = true;
  by('output').hidden ||= !body.grep && !searched;
  searched = body.grep;
  const { logs, error } = await ask(node, 'logs', body).catch((failure) => ({ error: failure }));
  if (mine !== reading) return;
  loadSources(node);
  if (error) {
    showNotice(error.message, true, by('logs-form'));
    return;
  }
  clear();
  by('output').hidden = false;
  setText('log-state', describeLimit(logs, body));
  show(logs);
  // A log that grows faster than it is read would never end.
  const rest = { ...body, until: logs.lines.at(-1)?.at, position: 'empty' };
  offerPage('Read from the start', (logs.more || logs.lines.length >= body.lines) && { node, body: rest });
  follow(mine, node, { ...body, lines: 5000, position: logs.position });
}

function update() {
  showFields();
  if (by('logs-form').checkValidity()) by('logs-form').requestSubmit();
}

export const ACTS = {
  start: (part) => {
    if (part !== by('logs-form')) return;
    // Typing filters the lines at hand, and Enter has the server search the whole log.
    by('search').addEventListener('input', () => (searched && !by('search').value ? update() : draw(blocks)));
    by('search').addEventListener('keydown', ({ key, isComposing }) => key === 'Enter' && !isComposing && update());
    by('logs-form').addEventListener('change', update);
    const params = new URLSearchParams(location.hash.slice(1));
    by('node').value = params.get('node') ?? '';
    listSources([], params.get('source') ?? 'journal');
    update();
  },
  'logs-form': read,
  'next-lines': readPage,
};
