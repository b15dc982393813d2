// A server's services and containers. They come from the server itself, and follow the rest of its document.
import { QUIET, call } from './call.js';
import { by } from './notice.js';
import { redraw } from './refresh.js';
import { element } from './updates.js';

// Milliseconds after which a list that is in view is read again.
const AGE_MAX = 30000;

const section = () => by('running').closest('section');
const all = (css) => [...document.querySelectorAll(css)];
const keyed = (made, key) => Object.assign(made.dataset, { key }) && made;

const isBad = (state) => /failed|restart|unhealthy/.test(state);
const tag = (state) => element('span', { className: `tag ${isBad(state) ? 'bad' : state.includes('running') ? 'ok' : 'calm'}` }, state);
const rest = ({ count, first }) => (count > first.length ? element('p', {}, `and ${count - first.length} more`) : '');
const linkTo = (path, params) => `${path}#${new URLSearchParams(params)}`;

const canRestart = ({ name }) => name.endsWith('.service');
const restartLink = (service, text) => element('a', { className: 'button plain small long', href: linkTo('/restart', { nodes: section().dataset.id, service }) }, text);

// Each line is its log's source, if it has one, then its cells.
export function table(heads, lines) {
  const row = ([source, name, ...cells]) => keyed(element('tr', {},
    element('th', { scope: 'row', className: 'long' }, source ? element('a', { href: linkTo('/logs', { node: section().dataset.id, source }), title: 'Show its log' }, name) : name),
    ...cells.map((value, at) => {
      const cell = element('td', { className: 'long' }, value ?? '–');
      cell.dataset.name = heads[at + 1];
      return cell;
    })), source ?? cells.at(-1));
  return element('table', { className: 'rows' }, element('thead', {}, element('tr', {}, ...heads.map((head) => element('th', { scope: 'col' }, head)))), element('tbody', {}, ...lines.map(row)));
}

function units({ units: listed }) {
  const line = (unit) => [unit.name, unit.name, tag(unit.sub), unit.restarts, unit.memoryBytes && `${(unit.memoryBytes / 2 ** 20).toFixed(1)} MiB`, canRestart(unit) ? restartLink(unit.name, 'Restart…') : null];
  const of = (list) => table(['Unit', 'State', 'Restarts', 'Memory', 'Action'], list.map(line));
  const [bad, fine] = [true, false].map((wanted) => listed.first.filter((unit) => isBad(`${unit.active} ${unit.sub}`) === wanted));
  for (const slot of all('.restarts')) slot.replaceChildren(...bad.filter(canRestart).slice(0, 5).flatMap(({ name }) => [restartLink(name, `Restart ${name}…`), ' ']));
  const none = section().dataset.failed > 0 ? 'The server now reports no failed unit. The finding above ends with its next heartbeat.' : 'No failed units.';
  return [bad.length ? of(bad) : element('p', {}, none), keyed(element('details', {}, element('summary', {}, `Running services (${listed.count - bad.length})`), of(fine), rest(listed)), 'running')];
}

function containers({ containers: listed }) {
  if (!listed?.count) return listed ? [element('p', {}, 'No containers.')] : [];
  const line = (one) => [`container:${one.name}`, one.name, tag([one.state, one.health].filter(Boolean).join(', ')), one.restarts, one.project, one.image];
  return [table(['Container', 'State', 'Restarts', 'Project', 'Image'], listed.first.map(line)), rest(listed)];
}

export const note = (text) => element('p', { className: 'empty' }, text);

// Fills the element `id` with what `ask` makes of the server's answers. `isNeeded` has it asked once even while hidden.
export function queryPanel(id, ask, isNeeded = () => false) {
  const around = () => by(id).closest('section');
  const draw = (...parts) => redraw(by(id), element('div', {}, ...parts));
  // What the document said about the server when the list was read, and when that was.
  const stateNow = () => JSON.stringify([around().dataset, all('.why li').length]);
  let last = {};

  async function read(headers) {
    const own = last = { state: stateNow(), at: performance.now() };
    const path = `/api/host/nodes/${around().dataset.id}/asks`;
    const parts = await ask((kind, show) => call('POST', path, { kind, body: '{}' }, headers).then((view) => (own === last ? show(view[kind]) : []), (error) => [note(error.message)]));
    if (own === last) draw(...parts);
  }

  // The server is asked only for what is in view, since each question takes one of the browser's few connections.
  function follow() {
    const canAnswer = 'auto' in around().dataset;
    if (last.state !== stateNow()) {
      last = { state: stateNow(), at: -Infinity };
      draw(note(canAnswer ? 'Asking the server…' : 'The list comes from the server itself, which may be unable to answer now.'));
    }
    const isInView = !around().closest('[hidden]') || (isNeeded() && last.at === -Infinity);
    if (canAnswer && isInView && !document.hidden && performance.now() - last.at > AGE_MAX) read(QUIET);
  }

  function start() {
    document.addEventListener('lucia-refreshed', follow);
    addEventListener('hashchange', follow);
    follow();
  }
  return { read, start };
}

const ask = async (list) => [...await list('services', units), ...'engine' in section().dataset ? await list('containers', containers) : []];
const panel = queryPanel('running', ask, () => all('.restarts').length > 0);

export const ACTS = { start: panel.start, services: () => panel.read() };
