// Filters for lists of nodes.
import { by } from './notice.js';

// Milliseconds of work before yielding to input.
export const SLICE = 8;

export const index = () => {
  choose();
};

// Part of a name matches, but only a whole label does.
export function matches({ textContent }, filter) {
  const words = textContent.trim().split(' ');
  return filter.split(/[ ,]/).every((word) => (word.includes('=') ? words.includes(word) : words.some((name) => !name.includes('=') && name.includes(word))));
}

// Applies the filter of the table of updates.
export function choose() {
  const filter = by('list-filter')?.value;
  if (filter === undefined) return;
  for (const row of document.querySelectorAll('tr[data-node]')) {
    const hidden = !matches(row.cells[0], filter);
    if (row.hidden !== hidden) row.hidden = hidden;
  }
}
