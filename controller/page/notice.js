// Dialogs, and messages to the user. Those are set as text, so nothing from a node can become markup.
export const main = document.getElementById('main');
export const notice = document.getElementById('notice');
export const by = (id) => document.getElementById(id);

// A message appears below the control that caused it, or else below the heading.
const heading = notice.previousElementSibling;
export const showNotice = (text, bad, near) => {
  const place = near?.isConnected ? near.closest('p, .act') ?? near : heading;
  if (place.nextSibling !== notice) place.after(notice);
  notice.classList.toggle('bad', Boolean(bad));
  notice.setAttribute('role', bad ? 'alert' : 'status');
  notice.textContent = text;
  for (const field of main.querySelectorAll('[aria-invalid]')) field.ariaInvalid = null;
};

// An error about one field, which is shown beside it.
export const invalid = (field, message) => Object.assign(new Error(message), { field });

// The controller starts a message with the path of the member that it refuses, as in "grant.account: must be ...".
function locate(message, form) {
  const [, name, rule] = /^(?:invalid body: )?(?:\w+\.)*(\w+): (.*)$/s.exec(message) ?? [];
  const field = name && form?.querySelector(`[data-field~="${name}"], [id="${name}"], [name="${name}"]`);
  const label = field?.labels?.[0]?.textContent;
  return label ? { field, message: `${label}: ${rule}` } : { message };
}

export function showError(error, form, button) {
  const { field, message } = error.field ? error : locate(error.message, form);
  showNotice(message, true, field ?? button);
  if (field) field.ariaInvalid = 'true';
}

// Without an id, it opens the document's first dialog.
export function openDialog(id) {
  const dialog = id ? by(id) : document.querySelector('dialog');
  if (dialog && !dialog.open) dialog.showModal();
}
export const closeDialog = () => document.querySelector('dialog[open]')?.close();
