// Carries unsent input across a sign-in. It is stored only for this tab, and only until the page is back.
import { main, openDialog, showNotice } from './notice.js';
import { isPrivateKey } from './text.js';

// Confirmations are marked data-forget, so they must be given again.
const fields = () => [...main.querySelectorAll(':is(input, textarea, select):not([readonly], [data-forget])')];
const keyOf = (field) => field.id || `${field.name || field.ariaLabel}=${field.value}`;
const propertyOf = (field) => (/checkbox|radio/.test(field.type) ? 'checked' : 'value');

export function keep() {
  const safe = fields().filter((field) => !isPrivateKey(field.value));
  const values = Object.fromEntries(safe.map((field) => [keyOf(field), field[propertyOf(field)]]));
  // Without the fragment, which would fill the form in again.
  sessionStorage.unsent = JSON.stringify({ url: location.href.split('#')[0], owner: main.dataset.owner, values });
}

export function restore() {
  const { url, owner, values } = JSON.parse(sessionStorage.unsent);
  delete sessionStorage.unsent;
  if (url !== location.href || owner !== main.dataset.owner) return;
  for (const field of fields()) {
    const [property, value] = [propertyOf(field), values[keyOf(field)]];
    if (value === undefined || value === field[property]) continue;
    field[property] = value;
    if (field.closest('dialog')) openDialog();
    field.dispatchEvent(new Event('input', { bubbles: true }));
    // On other fields, a change would load data over what was restored.
    if (property === 'checked') field.dispatchEvent(new Event('change', { bubbles: true }));
    showNotice('You are signed in again. Your input was restored and has not been sent.', false, document.querySelector('dialog[open] h2'));
  }
}
