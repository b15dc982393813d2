// Adding and revoking SSH keys, and selecting nodes.
import { ACTS, FORMS } from './lucia.js';
import { draft } from './orders.js';
import { refresh } from './refresh.js';
import { by, openDialog, showNotice } from './notice.js';
import { matches } from './servers.js';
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
  if (forgetPrivate(field)) throw new Error(dataset.private);
  const [kind, text] = value.trim().split(/[ \t]+/);
  if (/[\r\n]/.test(value.trim())) throw new Error(dataset.line);
  if (!dataset.kinds.split(' ').includes(kind)) throw new Error(dataset.kind);
  let blob;
  try {
    blob = bytes(text ?? '');
  } catch {
    throw new Error(dataset.base64);
  }
  const name = utf8(kind);
  if (blob.length < name.length + 8 || blob[3] !== name.length || name.some((byte, at) => blob[at + 4] !== byte)) throw new Error(dataset.blob);
  return `${kind} ${text}`;
}

const nodeBoxes = () => [...document.querySelectorAll('#choose input')];
export const showChosenCount = () => {
  const count = nodeBoxes().filter((box) => box.checked).length;
  by('chosen').textContent = count === 0 ? 'none selected' : `${count} selected`;
};

function warnAboutNewAccount(account) {
  const rows = [...document.querySelectorAll('tr[data-account]')];
  by('account-new').hidden = !account || rows.some((row) => row.dataset.account === account);
}

// The node whose page linked here.
const isLinked = (box) => box.value === location.hash.slice(1);

// An order names at most this many nodes. A revocation also applies to those that it does not name.
const NODES_MAX = 512;

async function grantKey(form) {
  const nodes = nodeBoxes().filter((box) => box.checked).map((box) => box.value);
  if (nodes.length === 0) throw new Error('Select at least one node.');
  const { account, label, key, hours } = form.elements;
  const grant = { account: account.value, label: label.value.trim(), key: publicKey(key) };
  if (hours.value) grant.expiresAt = new Date(Date.now() + hours.value * 3600_000).toISOString().replace(/\.\d+/, '');
  await draft('ssh-key', nodes, JSON.stringify({ grant }));
  form.reset();
  warnAboutNewAccount('');
  showChosenCount();
  refresh();
}

Object.assign(ACTS, {
  'revoke-key': async ({ dataset: { account, fingerprint } }) => {
    const nodes = nodeBoxes().slice(0, NODES_MAX).map((box) => box.value);
    await draft('ssh-key', nodes, JSON.stringify({ revoke: { account, fingerprint, wholeFleet: true } }));
  },
  'check-shown': () => {
    for (const box of nodeBoxes()) if (!box.closest('li').hidden) box.checked = true;
    showChosenCount();
  },
  'check-none': () => {
    for (const box of nodeBoxes()) box.checked = false;
    showChosenCount();
  },
});
FORMS['keys-form'] = grantKey;

document.addEventListener('change', ({ target }) => {
  if (target.name === 'node') showChosenCount();
  if (target.form?.id === 'keys-form' && target.name === 'account') warnAboutNewAccount(target.value);
});
document.addEventListener('input', ({ target }) => {
  if (target.form?.id === 'keys-form' && forgetPrivate(target)) showNotice(by('key-text').dataset.private, true, target);
  if (target.id !== 'node-filter') return;
  for (const item of document.querySelectorAll('#choose li')) item.hidden = !matches(item, target.value);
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
