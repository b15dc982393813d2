// The entry point: routes clicks, forms and input to the modules.
import { call } from './call.js';
import { forget, restore } from './forms.js';
import './live.js';
import * as machines from './machines.js';
import * as orders from './orders.js';
import { closeDialog, notice, openDialog, showError, showNotice } from './notice.js';
import { filterLists } from './servers.js';

const copy = async (button) => {
  const copied = button.parentElement.querySelector('code, textarea');
  await navigator.clipboard.writeText(copied.value ?? copied.textContent);
  showNotice('Copied.', false, button);
};

async function signOut() {
  const own = (await call('GET', '/api/host/sessions')).sessions.find((session) => session.current);
  if (own) await call('DELETE', `/api/host/sessions/${own.code}`);
  forget();
  location.assign('/sign-in');
}

function toggleMenu(button) {
  button.setAttribute('aria-expanded', button.getAttribute('aria-expanded') === 'false');
}

export const ACTS = { ...machines.ACTS, ...orders.ACTS, copy, menu: toggleMenu, 'sign-out': signOut, 'open-dialog': () => openDialog(), 'close-dialog': closeDialog };
export const FORMS = { ...machines.FORMS };

// Loaded only where it is used.
const lazy = (name) => async (element) => {
  const loading = import(`./${element.closest('[data-module]')?.dataset.module ?? 'jobs'}.js`);
  // A refresh meanwhile could make this the button for something else.
  element.isPressed = element.matches('button');
  const { ACTS: acts } = await loading.finally(() => { element.isPressed = false; });
  return acts[name]?.(element);
};
const started = [...document.querySelectorAll('[data-jobs], [data-module]')].map((part) => run(lazy('start'), part));

async function run(act, element, button) {
  if (!act || button?.disabled) return;
  showNotice('');
  try {
    // A dialog returns the focus to the button that opened it, which a disabled one would have lost.
    const done = act(element);
    if (button) button.disabled = true;
    await done;
  } catch (error) {
    const shown = error.name === 'NotAllowedError' ? new Error('Canceled, or not allowed by this browser. Nothing was changed.') : error;
    showError(shown, element.closest('form'), button ?? element.querySelector('[type="submit"]'));
    // Do not take the focus from a field that is being edited.
    if (button) notice.focus();
  }
  if (button) button.disabled = false;
}

document.addEventListener('click', (event) => {
  const button = event.target.closest('button[data-act]');
  if (button) run(ACTS[button.dataset.act] ?? lazy(button.dataset.act), button, button);
});
// A slash goes to the document's filter.
document.addEventListener('keydown', (event) => {
  const isTyping = event.target.matches('textarea, select, input:not([type="checkbox"], [type="radio"])');
  const filter = [...document.querySelectorAll('input[type="search"]')].find((input) => input.offsetWidth > 0 && input.closest('dialog') === document.querySelector('dialog[open]'));
  if (event.key !== '/' || event.ctrlKey || event.metaKey || isTyping || !filter) return;
  event.preventDefault();
  filter.focus();
  filter.select();
});
document.addEventListener('submit', (event) => {
  // A filter is an ordinary GET form.
  if (event.target.hasAttribute('action')) return;
  event.preventDefault();
  run(FORMS[event.target.id] ?? lazy(event.target.id), event.target, event.submitter);
});
document.addEventListener('change', ({ target }) => {
  if (target.id === 'hostname' || target.name === 'disk') run(machines.isKnown, target.form);
});
document.addEventListener('input', ({ target }) => {
  // The browser's own message does not say which format is expected.
  if (target.pattern && target.title) {
    target.setCustomValidity('');
    if (target.validity.patternMismatch) target.setCustomValidity(`${target.title}.`);
  }
  if (target.type === 'search') filterLists();
});

filterLists();
// Last, so that every module is listening, and what was typed wins over what a link fills in.
addEventListener('load', () => Promise.all(started).then(restore));
