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
};

// A document has at most one dialog.
export const openDialog = () => document.querySelector('dialog:not([open])')?.showModal();
export const closeDialog = () => document.querySelector('dialog[open]')?.close();
