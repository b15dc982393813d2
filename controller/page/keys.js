// Adding and revoking SSH keys, and selecting nodes.
import { ACTS, FORMS } from './lucia.js';
import { draft } from './orders.js';
import { refresh } from './refresh.js';
import { by, invalid, openDialog, showNotice } from './notice.js';
import { bytes, isPrivateKey, utf8 } from './text.js';

// Clears a private key that was pasted by mistake.
function forgetPrivate(field) {
  if (!isPrivateKey(field.value)) return false;
  field.value = '';
  return true;
}

// Checks a line of a .pub file and drops its comment, which is not signed. The controller checks the key again.
function publicKey(field) {
  const { value, dataset } = field;
  if (forgetPrivate(field)) throw invalid(field, dataset.private);
  const [kind, text] = value.trim().split(/[ \t]+/);
  if (/[\r\n]/.test(value.trim())) throw invalid(field, dataset.line);
  if (!dataset.kinds.split(' ').includes(kind)) throw invalid(field, dataset.kind);
  let blob;
  try {
    blob = bytes(text ?? '');
  } catch {
    throw invalid(field, dataset.base64);
  }
  const name = utf8(kind);
  if (blob.length < name.length + 8 || blob[3] !== name.length || name.some((byte, at) => blob[at + 4] !== byte)) throw invalid(field, dataset.blob);
  return `${kind} ${text}`;
}

const setText = (id, text) => { if (by(id).textContent !== text) by(id).textContent = text; };
const nodeBoxes = () => [...document.querySelectorAll('#choose input')];
const nameOf = (box) => box.nextElementSibling.textContent;

// A node does not report which accounts it allows, so only a key that works there proves it.
function warnAboutNewAccount() {
  const account = by('account').value;
  const names = nodeBoxes().filter((box) => box.checked && !box.dataset.accounts.split(' ').includes(account)).map(nameOf);
  // No node can allow the others, and the refusal says why.
  const isPossible = by('account').validity.valid && !['root', 'lucia-recovery'].includes(account);
  by('account-new').hidden = !isPossible || names.length === 0;
  setText('account-nodes', names.length > 6 ? `${names.length} of these nodes` : names.join(', '));
  setText('account-name', account);
}

export function showChosenCount() {
  setText('chosen', `${nodeBoxes().filter((box) => box.checked).length || 'none'} selected`);
  if (by('keys-form')) warnAboutNewAccount();
}

// The node whose page linked here.
const isLinked = (box) => box.value === location.hash.slice(1);

// An order names at most this many nodes. A revocation for the whole fleet also applies to the others.
const NODES_MAX = 512;

async function grantKey(form) {
  const nodes = nodeBoxes().filter((box) => box.checked).map((box) => box.value);
  if (nodes.length === 0) throw new Error('Select at least one node.');
  const { account, label, key, hours } = form.elements;
  const grant = { account: account.value, label: label.value.trim(), key: publicKey(key) };
  if (hours.value) grant.expiresAt = new Date(Date.now() + hours.value * 3600_000).toISOString().replace(/\.\d+/, '');
  await draft('ssh-key', nodes, JSON.stringify({ grant }));
  form.reset();
  showChosenCount();
  refresh();
}

// A row names its nodes by their positions in the list of all nodes, such as "0-11 14-14".
function planRevocation({ dataset: { account, fingerprint, label, positions } }) {
  const boxes = nodeBoxes();
  const listed = positions.split(' ').map((range) => range.split('-').map(Number)).flatMap(([first, last]) => boxes.slice(first, last + 1));
  const items = listed.map((box) => Object.assign(box.closest('li').cloneNode(true), { hidden: false }));
  by('revoke-form').reset();
  by('revoke-nodes').replaceChildren(...items);
  for (const box of by('revoke-nodes').querySelectorAll('input')) Object.assign(box, { name: 'listed', checked: true });
  Object.assign(by('revoke-form').dataset, { account, fingerprint });
  setText('revoke-what', `The key ${label} of the account ${account}:`);
  setText('revoke-print', fingerprint);
  openDialog('revoke');
}

async function revokeKey({ dataset: { account, fingerprint }, elements }) {
  const wholeFleet = elements.scope.value === 'fleet';
  const boxes = wholeFleet ? nodeBoxes().slice(0, NODES_MAX) : [...by('revoke-nodes').querySelectorAll(':checked')];
  if (boxes.length === 0 || boxes.length > NODES_MAX) throw new Error(`Select 1 to ${NODES_MAX} servers, or choose every server.`);
  await draft('ssh-key', boxes.map((box) => box.value), JSON.stringify({ revoke: { account, fingerprint, wholeFleet } }));
}

Object.assign(ACTS, {
  'revoke-key': planRevocation,
  'check-shown': () => {
    for (const box of nodeBoxes()) if (!box.closest('li').hidden) box.checked = true;
    showChosenCount();
  },
  'check-none': () => {
    for (const box of nodeBoxes()) box.checked = false;
    showChosenCount();
  },
});
Object.assign(FORMS, { 'keys-form': grantKey, 'revoke-form': revokeKey });

document.addEventListener('change', ({ target }) => {
  if (target.name === 'node') showChosenCount();
  // The boxes have no say in a revocation for every server.
  if (target.name === 'scope') for (const box of by('revoke-nodes').querySelectorAll('input')) box.disabled = target.value === 'fleet';
});
document.addEventListener('lucia-refreshed', () => by('choose') && showChosenCount());
document.addEventListener('input', ({ target }) => {
  if (target.form?.id === 'keys-form' && forgetPrivate(target)) showNotice(by('key-text').dataset.private, true, target);
  if (target.id === 'account') warnAboutNewAccount();
});

// A link from a server's page selects that node.
if (by('choose') && location.hash.length === 33) {
  const box = nodeBoxes().find(isLinked);
  if (box) {
    box.checked = true;
    showChosenCount();
    openDialog();
  }
}
