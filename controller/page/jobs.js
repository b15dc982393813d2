// Scripts, restarts and labels: their forms, and a running job's output.
import { call } from './call.js';
import { showChosenCount } from './keys.js';
import { draft, signHere } from './orders.js';
import { redraw, refresh } from './refresh.js';
import { by, invalid, showNotice } from './notice.js';
import { base64, bytes, codeOf, utf8 } from './text.js';

const all = (css) => [...document.querySelectorAll(css)];
const pause = (ms) => new Promise((go) => setTimeout(go, ms));
const keyOf = (button) => button.closest('li, tr').dataset.key;
const job = () => document.querySelector('[data-jobs]').dataset;
// In a rollout, each node has the order of its wave.
const orderOf = (button) => button.closest('[data-order]').dataset.order;
const kind = () => by('restart-form')?.elements.kind.value ?? 'exec';
const decoded = (binary) => new TextDecoder().decode(binary);
const shebang = () => by('script').value.match(/^#! *\S*\/(?:env +)?(sh|bash|python3) *\n/)?.[1];
export const followShebang = () => by('script')?.addEventListener('input', () => { by('interpreter').value = shebang() ?? by('interpreter').value; });

export function readScript() {
  const [{ value, dataset }, interpreter] = [by('script'), by('interpreter').value];
  if (utf8(value).length > dataset.max) throw invalid(by('script'), `The script is longer than ${dataset.max} bytes.`);
  if (value.startsWith('#!') && shebang() !== interpreter) {
    throw invalid(by('script'), `Nodes ignore the #! line and would use plain ${interpreter}. Remove the line, and move its options into the script (for example, set -e).`);
  }
  return { interpreter, script: base64(utf8(value)) };
}

export function showScript({ interpreter }, script) {
  by('interpreter').value = interpreter;
  by('script').value = decoded(bytes(script));
}

export const fetchScript = (name) => call('GET', `/api/host/scripts/${encodeURIComponent(name)}`);

async function loadScript(name) {
  const { line, script } = await fetchScript(name);
  showScript(line, script);
}

// Shows the fields of the chosen kind, and the warnings for the selected nodes.
function update() {
  if (by('service')) {
    const service = kind() === 'restart-service';
    by('service').required = service;
    by('service').closest('p').hidden = !service;
    by('anyway').closest('p').hidden = service;
  }
  by('wave-fields').hidden = by('wave-fields').disabled = !by('in-waves').checked;
  const warnings = new Map();
  for (const box of all(`#choose :checked[data-${kind()}]`)) {
    const text = box.getAttribute(`data-${kind()}`);
    warnings.set(text, [...warnings.get(text) ?? [], box.nextElementSibling.textContent]);
  }
  const line = ([text, names]) => Object.assign(document.createElement('p'), { textContent: `Warning for ${names.join(', ')}: ${text}` });
  const fresh = document.createElement('div');
  fresh.append(...[...warnings].map(line));
  redraw(by('warnings'), fresh);
}

const linesOf = (id) => by(id).value.split('\n').filter(Boolean);

function readInputs() {
  const environment = linesOf('environment').map((line) => {
    const [, name, value] = line.match(/^([a-z_]\w{0,63})=(.*)$/is) ?? [];
    if (!name) throw invalid(by('environment'), 'Write each variable as NAME=value, for example REGION=eu.');
    return { name, value };
  });
  const given = Object.entries({ arguments: linesOf('arguments'), environment }).filter(([, list]) => list.length);
  return given.length ? Object.fromEntries(given) : undefined;
}

// A repeated order must not lose anything that the form has no field for.
function showInputs({ script, inputs: { arguments: words = [], environment = [], ...others } = {} }) {
  const lines = { arguments: words, environment: environment.map(({ name, value }) => `${name}=${value}`) };
  if (typeof script !== 'string' || Object.keys(others).length || Object.values(lines).flat().some((line) => /^$|[\r\n]/.test(line))) {
    throw new Error('This form cannot repeat that order. Give it again with luciactl exec.');
  }
  for (const [id, list] of Object.entries(lines)) by(id).value = list.join('\n');
}

function showBody(itsKind, body) {
  if (by('restart-form')) {
    by('restart-form').elements.kind.value = itsKind;
    by('anyway').checked = Boolean(body.anyway);
    by('service').value = body.service ?? '';
  } else {
    showInputs(body);
    showScript(body, body.script);
    by('user').value = body.account ?? 'root';
    by('timeout').value = body.timeoutSeconds;
    by('memory').value = body.memoryMib ?? '';
  }
}

// Fills in what the link asked for. A link can name a script, but never supply one.
async function prefill() {
  const params = new URLSearchParams(location.hash.slice(1));
  let nodes = params.get('nodes')?.split(',') ?? [];
  if (params.has('script')) {
    await loadScript(params.get('script'));
    by('saved').value = params.get('script');
  }
  if (params.has('again')) {
    const { draft: former, signatures } = await call('GET', `/api/host/orders/${encodeURIComponent(params.get('again'))}`);
    const head = JSON.parse(former.intentJson);
    const fits = by('restart-form') ? head.kind.startsWith('restart') : head.kind === 'exec';
    if (!fits || !signatures?.length) throw new Error('The link does not name a signed order of this kind.');
    showBody(head.kind, JSON.parse(former.body));
    if (!params.has('nodes')) nodes = head.nodes;
  }
  if (params.has('service') && by('restart-form')) showBody('restart-service', { service: params.get('service') });
  // The retry of a restart without waves has none either.
  by('in-waves').checked ||= params.has('first') || (Boolean(by('restart-form')) && !(params.has('again') && params.has('nodes')));
  for (const field of by('wave-fields').elements) field.value = params.get(field.id) ?? field.value;
  for (const box of all('#choose input')) box.checked ||= nodes.includes(box.value);
  // In a long list, the chosen nodes must be in view.
  by('choose').prepend(...all('#choose :checked').map((box) => Object.assign(box.closest('li'), { isPinned: true })));
  showChosenCount();
}

async function order(body) {
  const [nodes, { max }] = [all('#choose :checked').map((box) => box.value), by('choose').dataset];
  if (nodes.length === 0) throw new Error('Select at least one node.');
  if (by('in-waves').checked && nodes.length > 1) return (await import('./updates.js')).draftRollout(kind(), nodes, body);
  if (nodes.length > max) throw new Error(`One order can name at most ${max} nodes.`);
  const view = await call('POST', '/api/host/drafts', { kind: kind(), nodes, body: JSON.stringify(body) });
  return location.assign(`/orders/${await codeOf(utf8(view.draft.intentJson))}`);
}

// What ordinary writing needs, by the rule of the controller's `escape_bytes`.
const ORDINARY = /[ \n\t\u00a0\u202f\u3000]|(?<=[^\0-\x7f])(?<=[\p{L}\p{M}\p{Emoji}])[\u200c\u200d]|(?<=[^\0-\x7f])(?<=\p{Emoji})[\ufe0e\ufe0f]|\ufe0f(?=\u20e3)|(?<=\p{Ideographic})\p{VS}/u;
const HIDDEN = new RegExp(String.raw`(?!${ORDINARY.source})[\p{C}\p{Z}\p{DI}]|(?<=(?:\p{M}[\u200c\u200d]?){2})\p{M}`, 'gu');

// Makes visible whatever could hide, reorder or cover text.
function escaped({ head, omittedBytes, tail }) {
  const cut = utf8(omittedBytes ? `\n[${omittedBytes} bytes left out]\n` : '');
  const text = decoded(new Uint8Array([...bytes(head), ...cut, ...bytes(tail)]));
  return text.replace(HIDDEN, (c) => `\\u{${c.codePointAt(0).toString(16)}}`);
}

// The result replaces the box, which ends the loop.
async function soFar(button) {
  const [box, path] = [button.closest('li').querySelector('pre'), `/api/host/nodes/${keyOf(button)}/asks`];
  const body = JSON.stringify({ order: orderOf(button) });
  if (!box.hidden) return;
  box.textContent = 'Asking the node…';
  box.hidden = false;
  box.focus();
  try {
    for (; box.isConnected; await pause(2000)) {
      if (document.hidden) continue;
      const { execStatus } = await call('POST', path, { kind: 'exec-status', body });
      const [text, atEnd] = [escaped(execStatus.output) || 'No output yet.', box.scrollHeight - box.scrollTop - box.clientHeight < 8];
      if (box.textContent !== text) box.textContent = text;
      if (atEnd) box.scrollTop = box.scrollHeight;
    }
  } catch (error) {
    box.hidden = true;
    if (box.isConnected) throw error;
  }
}

async function saveWholeOutput(button) {
  const [node, order, length, parts] = [keyOf(button), orderOf(button), Number(button.dataset.length), []];
  for (let offset = 0; offset < length;) {
    const { execStatus } = await call('POST', `/api/host/nodes/${node}/asks`, { kind: 'exec-status', body: JSON.stringify({ order, offset }) });
    const chunk = bytes(execStatus.chunk ?? '');
    offset += chunk.length;
    if (!chunk.length || offset > length) throw new Error("The node's copy of the output does not match its result.");
    parts.push(chunk);
    showNotice(`Fetched ${offset} of ${length} bytes…`, false, button);
  }
  return (await import('./export.js')).saveFile(new Blob(parts), `lucia-${job().code}-${node.slice(0, 12)}.txt`, button);
}

function parseLabels(text) {
  return Object.fromEntries(text.split(/[\s,]+/).filter(Boolean).map((pair) => {
    if (/^[a-z\d][\w.-]{0,31}=[a-z\d][\w.-]{0,62}$/i.test(pair)) return pair.split('=');
    throw invalid(by('labels'), `"${pair}" is not a label. Write key=value with letters, digits, dots and hyphens, for example role=db.`);
  }));
}

const labelText = (labels) => Object.entries(labels).map((pair) => pair.join('=')).join(' ');

// Sends only what was changed, with the labels that the form showed, so that another owner's change is never undone.
async function changeLabels(form) {
  const [typed, seenLabels] = ['labels', 'labels-seen'].map((id) => parseLabels(by(id).value));
  const set = Object.fromEntries(Object.entries(typed).filter(([key, value]) => seenLabels[key] !== value));
  const remove = Object.keys(seenLabels).filter((key) => !Object.hasOwn(typed, key));
  if (!remove.length && !Object.keys(set).length) throw invalid(by('labels'), 'Add, change or delete a label first, for example role=db.');
  try {
    await draft('label', [form.dataset.id], JSON.stringify({ set, remove }), { seenLabels });
    form.reset();
  } catch (error) {
    // The message names the other change. The form now has this one on top of it.
    if (error.message.startsWith('seenLabels:')) {
      await refresh();
      by('labels-seen').value = by('labels-seen').defaultValue;
      const current = Object.entries(parseLabels(by('labels-seen').value)).filter(([key]) => !remove.includes(key));
      by('labels').value = labelText({ ...Object.fromEntries(current), ...set });
    }
    throw error;
  }
}

export const ACTS = {
  start: async () => {
    followShebang();
    by('saved')?.addEventListener('change', ({ target }) => target.value && loadScript(target.value).catch((error) => showNotice(error.message, true, target)));
    if (!by('choose')) return undefined;
    // The count is rewritten whenever the choice changes, also by the buttons.
    new MutationObserver(update).observe(by('chosen'), { childList: true });
    document.addEventListener('lucia-refreshed', update);
    for (const choice of all('[name=kind], #in-waves')) choice.addEventListener('change', update);
    return prefill();
  },
  'run-form': () => order({ ...readScript(), inputs: readInputs(), timeoutSeconds: by('timeout').valueAsNumber, memoryMib: by('memory').valueAsNumber || undefined, account: by('user').value === 'root' ? undefined : by('user').value }),
  'restart-form': () => order(kind() === 'restart' ? { anyway: by('anyway').checked } : { service: by('service').value.trim().replace(/(\.service)?$/, '.service') }),
  'so-far': soFar,
  'whole-output': saveWholeOutput,
  stop: async (button) => {
    const code = await draft('exec-stop', button.dataset.nodes.split(' '), JSON.stringify({ order: orderOf(button) }));
    if (job().passkeys) await signHere({ dataset: { ...job(), code } });
  },
  'labels-form': changeLabels,
};
