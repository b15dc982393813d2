// Adding and revoking SSH keys, and selecting nodes.
import { call } from './call.js';
import { ACTS, FORMS, run } from './lucia.js';
import { draft } from './orders.js';
import { refresh } from './refresh.js';
import { by, showNotice } from './notice.js';
import { matches } from './servers.js';
import { base64, bytes, isPrivateKey, sha256, utf8 } from './text.js';

// An account's keys and nodes, according to its latest signed order.
async function currentKeys(account) {
  const row = [...document.querySelectorAll('tr[data-account]')].find((row) => row.dataset.account === account);
  const next = Number(row?.dataset.next ?? 1);
  if (!row?.dataset.order) return { next, keys: [], nodes: [] };
  const view = await call('GET', `/api/host/orders/${row.dataset.order}`);
  return { next, keys: JSON.parse(view.draft.body).keys, nodes: JSON.parse(view.draft.intentJson).nodes };
}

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

// The fingerprint as ssh-keygen -l prints it.
const printOf = async (key) => `SHA256:${base64(await sha256(bytes(key.split(' ')[1]))).replace(/=+$/, '')}`;

const nodeBoxes = () => [...document.querySelectorAll('#choose input')];
export const showChosenCount = () => {
  const count = nodeBoxes().filter((box) => box.checked).length;
  by('chosen').textContent = count === 0 ? 'none selected' : `${count} selected`;
  by('chosen-why')?.setAttribute('hidden', '');
};

function takes(form) {
  const take = form.elements.what.value === 'take';
  by('give-part').hidden = take;
  by('take-part').hidden = !take;
  by('key-label').required = !take;
  by('key-text').required = !take;
  by('key-current').required = take;
  return take;
}

// The node whose page linked here.
const isLinked = (box) => box.value === location.hash.slice(1);

// Lists the account's keys and selects its nodes. A key that is added also goes to the linked node.
async function fill(form, fingerprint) {
  const account = form.elements.account.value;
  const current = await currentKeys(account);
  by('account-new').hidden = !account || Boolean([...document.querySelectorAll('tr[data-account]')].find((row) => row.dataset.account === account));
  const options = await Promise.all(current.keys.map(async ({ label, key }) => {
    const option = document.createElement('option');
    option.value = await printOf(key);
    option.textContent = `${label} ${option.value}`;
    option.selected = option.value === fingerprint;
    return option;
  }));
  by('key-current').replaceChildren(...options);
  if (current.nodes.length > 0) {
    const isAdded = (box) => box.checked && isLinked(box) && !current.nodes.includes(box.value) && form.elements.what.value !== 'take';
    for (const box of nodeBoxes()) box.checked = current.nodes.includes(box.value) || isAdded(box);
    showChosenCount();
    const added = nodeBoxes().find(isAdded)?.nextSibling.textContent.trim();
    by('chosen-why').textContent = added ? `${added} and the nodes where ${account} already has keys; all get the same keys` : 'as in the last order for this account';
    by('chosen-why').hidden = !nodeBoxes().some((box) => box.checked);
  }
}

async function orderKeys(form) {
  const account = form.elements.account.value;
  const nodes = nodeBoxes().filter((box) => box.checked).map((box) => box.value);
  if (nodes.length === 0) throw new Error('Select at least one node.');
  const current = await currentKeys(account);
  // Only the last order about an account is listed, so keys on a node that it left out would work unseen.
  if (current.keys.length > 0 && nodeBoxes().some((box) => !box.checked && current.nodes.includes(box.value))) {
    throw new Error(`An account has the same keys on all of its nodes. Select every node where ${account} already has keys.`);
  }
  let keys = current.keys;
  if (takes(form)) {
    const gone = by('key-current').value;
    const prints = await Promise.all(keys.map(({ key }) => printOf(key)));
    keys = keys.filter((_, at) => prints[at] !== gone);
    if (keys.length === current.keys.length) throw new Error(`${account} no longer has this key.`);
  } else {
    const key = publicKey(form.elements.key);
    if (!keys.some((other) => other.key === key)) keys = [...keys, { label: form.elements.label.value.trim(), key }];
    else if (nodes.every((node) => current.nodes.includes(node))) throw new Error(`${account} already has this key.`);
  }
  await draft('ssh-key', nodes, JSON.stringify({ account, keys }), { subject: account, revision: current.next });
  form.reset();
  takes(form);
  showChosenCount();
  by('account-new').hidden = true;
  refresh();
}

Object.assign(ACTS, {
  'take-key': async ({ dataset }) => {
    const form = by('keys-form');
    if (!form) throw new Error('There are no nodes left to revoke the key on.');
    form.elements.what.value = 'take';
    form.elements.account.value = dataset.account;
    takes(form);
    await fill(form, dataset.fingerprint);
    by('give').scrollIntoView();
    by('key-current').focus();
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
FORMS['keys-form'] = orderKeys;

document.addEventListener('change', ({ target }) => {
  if (target.name === 'what') takes(target.form);
  if (target.name === 'what' || target.id === 'account') run((form) => fill(form), target.form);
  if (target.name === 'node') showChosenCount();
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
    by('give').scrollIntoView();
    by('account').focus();
  }
}
