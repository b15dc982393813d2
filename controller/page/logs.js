// Reads and follows a log. The controller has already escaped each line.
import { ask, element, pause } from './updates.js';
import { by } from './notice.js';

// The browser lays out only the blocks in view, so their size bounds its work.
const BLOCK = { lines: 100, size: 8000 };
const BUFFER_MAX = { lines: 10000, size: 2000000 };
let blocks = [];
let dropped = false;
// Rises with each new request, which ends the loop of the one before.
let reading = 0;

const total = (of) => blocks.reduce((sum, block) => sum + of(block), 0);
const setText = (id, text) => { if (by(id).textContent !== text) by(id).textContent = text; };

function draw(changed) {
  const wanted = by('search').value.toLowerCase();
  for (const block of changed) {
    const found = wanted ? block.lines.filter((line) => line.toLowerCase().includes(wanted)) : block.lines;
    const [text, node] = [found.join('\n'), block.box.firstChild];
    // Appending keeps what the reader has selected.
    if (text.startsWith(node.data)) node.appendData(text.slice(node.length));
    else node.data = text;
    block.found = found.length;
    block.box.style.containIntrinsicHeight = `auto ${found.length}lh`;
    block.box.hidden = found.length === 0;
  }
  const count = total((block) => block.lines.length);
  setText('count', `${wanted ? `${total((block) => block.found)} of ` : ''}${count} line${count === 1 ? '' : 's'}${dropped ? ', older ones dropped' : ''}`);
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
  const time = (id) => (by(id).value ? new Date(by(id).valueAsNumber).toISOString().replace(/\.\d+/, '') : undefined);
  const name = by('source').value.trim();
  const isWhole = /^container:|\.(service|socket|timer|mount|automount|swap|path|scope|target)$/.test(name);
  return { source: isWhole ? name : `${name}.service`, lines: by('lines').valueAsNumber, since: time('since'), until: time('until') };
}

function show({ lines, restarted }) {
  const gap = restarted ? ['--- The log was recreated or rotated. Lines may be missing. ---'] : [];
  add([...gap, ...lines.map(({ at, text }) => `${at.replace('T', ' ').slice(0, -1)}  ${text}`)]);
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

async function read() {
  const [mine, node, body] = [++reading, by('node').value, request()];
  history.replaceState(null, '', `#${new URLSearchParams({ node, source: body.source })}`);
  by('output').hidden = true;
  const { logs } = await ask(node, 'logs', body);
  if (mine !== reading) return;
  [blocks, dropped] = [[], false];
  by('log').replaceChildren();
  by('output').hidden = false;
  const empty = logs.lines.length ? '' : `No lines for ${body.source}. Check the name and the times.`;
  setText('log-state', logs.more ? 'Only the newest 96 KiB fit. Set Until to read earlier lines.' : empty);
  show(logs);
  by('output').scrollIntoView({ block: 'nearest' });
  follow(mine, node, { ...body, lines: 5000, position: logs.position });
}

export const ACTS = {
  start: () => {
    by('search').addEventListener('input', () => draw(blocks));
    const params = new URLSearchParams(location.hash.slice(1));
    for (const id of ['node', 'source']) if (params.has(id)) by(id).value = params.get(id);
    return by('logs-form').checkValidity() && read();
  },
  'logs-form': read,
};
