// Saved scripts: their dialog, which never overwrites a version that it has not shown.
import { call } from './call.js';
import { fetchScript, followShebang, readScript, showScript } from './jobs.js';
import { by, closeDialog, invalid, openDialog, showNotice } from './notice.js';
import { refresh } from './refresh.js';
import { bytes, hex, sha256, utf8 } from './text.js';

const keyOf = (button) => button.closest('tr').dataset.key;

// The saved version that the form started from. It is in a field, so that it is kept with what was typed.
const seen = () => JSON.parse(by('script-seen').value || '{}');
const remember = ({ name, sha256: hash, interpreter }) => { by('script-seen').value = JSON.stringify({ name, sha256: hash, interpreter }); };

async function hasChanges() {
  const { value } = by('script');
  return value !== '' && (hex(await sha256(utf8(value))) !== seen().sha256 || by('interpreter').value !== seen().interpreter);
}

// Opens the dialog for a saved script, or for a new one. Changes that Escape has hidden are still there.
async function edit(name) {
  const isChanged = await hasChanges();
  if (!isChanged || (name !== seen().name && confirm(`Discard your unsaved changes to ${by('script-name').value || 'the new script'}?`))) {
    const saved = name && await fetchScript(name);
    if (saved || isChanged || seen().name) by('script-form').reset();
    by('script-other').hidden = true;
    if (saved) {
      showScript(saved.line, saved.script);
      remember(saved.line);
      by('script-name').value = name;
    }
  }
  openDialog();
  if (name) by('script').focus();
}

async function save(form) {
  const [name, { name: seenName, ...version }, script] = [by('script-name').value, seen(), readScript()];
  try {
    await call('POST', '/api/host/scripts', { name, ...script, seen: name === seenName ? version : {} });
  } catch (error) {
    if (!error.message.startsWith('seen:')) throw error;
    const other = await fetchScript(name);
    by('script-other').lastElementChild.value = new TextDecoder().decode(bytes(other.script));
    by('script-other').hidden = false;
    remember(other.line);
    throw invalid(by('script'), `${error.message.replace('seen: ', 'Not saved: ')} It is shown below. Save again to replace it, or choose another name.`);
  }
  form.reset();
  closeDialog();
  await refresh();
  showNotice(`Saved ${name}.`);
}

export const ACTS = {
  start: (part) => {
    // Cancel discards an edit, unlike Escape.
    part.querySelector('[data-act="close-dialog"]').addEventListener('click', () => seen().name && by('script-form').reset());
    followShebang();
  },
  'script-form': save,
  'new-script': () => edit(),
  'edit-script': (button) => edit(keyOf(button)),
  'remove-script': async (button) => {
    if (!confirm(`Remove the saved script ${keyOf(button)}?`)) return;
    await call('DELETE', `/api/host/scripts/${keyOf(button)}`);
    await refresh();
  },
};
