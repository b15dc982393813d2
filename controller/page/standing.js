// The state of the latest draft, as this document shows it.
import { by } from './notice.js';

let followed = null;
export const isFollowed = (code) => followed === code;
export const followOnly = (code) => { followed = code; };

export const standing = () => (followed ? document.querySelector(`main [data-standing="${followed}"]`) : null);

const wordsOf = ({ dataset, textContent: [first, ...rest] }) => dataset.words ?? `${first.toUpperCase()}${rest.join('')}.`;

// Copies `state` into the draft's box. Returns false if either is missing.
export function agree(state) {
  if (!state || !by('draft-state')) return false;
  const words = wordsOf(state);
  if (by('draft-state').textContent !== words) by('draft-state').textContent = words;
  if (state.dataset.waits === 'false') {
    by('draft-head').textContent = by('progress') ? 'Your stop order' : 'Your order';
    by('draft-sign').hidden = true;
    by('draft-link').textContent = 'View the order';
  }
  return true;
}
