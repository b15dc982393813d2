// Keeps what was typed across Back, a reload and a sign-in. It is stored only for this tab, and only until the page is back.
import { main, openDialog, showNotice } from './notice.js';
import { isPrivateKey } from './text.js';

// Confirmations are marked data-forget, so they must be given again.
const fields = () => [...main.querySelectorAll(':is(input, textarea, select):not([readonly], [data-forget], [data-forget] *, [action] *)')];
const keyOf = (field) => field.id || `${field.name || field.ariaLabel}=${field.value}`;
const propertyOf = (field) => (/checkbox|radio/.test(field.type) ? 'checked' : 'value');

function defaultOf(field) {
  if (field.options) return (field.querySelector('[selected]') ?? field.options[0])?.value;
  return propertyOf(field) === 'checked' ? field.defaultChecked : field.defaultValue;
}

// A server's tabs are one document.
const address = () => location.href.replace(/#(tab=.*|main)$/, '');

// `url` is where the next sign-in leads, and `forms` has the input of each address.
const read = () => JSON.parse(sessionStorage.unsent ?? '{"forms":{}}');
function write({ url, forms }) {
  if (url || Object.keys(forms).length > 0) sessionStorage.unsent = JSON.stringify({ url, forms });
  else delete sessionStorage.unsent;
}

let isKeeping = main.dataset.signed === 'yes';

export function keep(isSigningIn) {
  if (!isKeeping) return;
  const { url, forms = {} } = read();
  const safe = fields().filter((field) => !isPrivateKey(field.value));
  if (safe.some((field) => field.form && field[propertyOf(field)] !== defaultOf(field))) {
    const values = Object.fromEntries(safe.map((field) => [keyOf(field), field[propertyOf(field)]]));
    forms[address()] = { owner: main.dataset.owner, values, isOpen: Boolean(document.querySelector('dialog[open]:not([data-forget])')) };
  } else {
    delete forms[address()];
  }
  write({ url: isSigningIn ? location.href : url, forms });
}

// Signing out leaves nothing behind.
export function forget() {
  isKeeping = false;
  delete sessionStorage.unsent;
}

export function restore() {
  if (!isKeeping) return;
  const { url, forms: { [address()]: saved, ...forms } = {} } = read();
  write({ forms });
  // A link opens an empty form.
  const isBack = url || performance.getEntriesByType('navigation')[0]?.type !== 'navigate';
  if (!saved || !isBack || saved.owner !== main.dataset.owner) return;
  for (const field of fields()) {
    const [property, value] = [propertyOf(field), saved.values[keyOf(field)]];
    if (value === undefined || (value === field[property] && value === defaultOf(field))) continue;
    field[property] = value;
    field.dispatchEvent(new Event('input', { bubbles: true }));
    // On other fields, a change would load data over what was restored.
    if (property === 'checked') field.dispatchEvent(new Event('change', { bubbles: true }));
  }
  if (saved.isOpen) openDialog();
  if (url) showNotice('You are signed in again. Your input was restored and has not been sent.', false, document.querySelector('dialog[open] h2'));
}

addEventListener('pagehide', () => keep(false));
