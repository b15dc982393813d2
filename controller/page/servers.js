// The filter that all lists of nodes share. The controller filters a paged list by the same rule.
import { by } from './notice.js';
import { fold } from './text.js';

// Milliseconds of work before yielding to input.
export const SLICE = 8;

// Every word must match, whatever its case: a label as a whole, anything else as a part.
export function matches(text, filter) {
  const [all, words] = [fold(text), fold(filter).split(/[\s,]+/).filter(Boolean)];
  return words.every((word) => (/=./.test(word) ? all.split(/\s+/).includes(word) : all.includes(word)));
}

// Each filter's field, and the rows that it hides.
const LISTS = { 'list-filter': 'tr[data-node]', 'node-filter': '#choose li' };

export function filterLists() {
  for (const [id, css] of Object.entries(LISTS)) {
    for (const row of by(id) ? document.querySelectorAll(css) : []) {
      const hidden = !matches((row.cells?.[0] ?? row).textContent, by(id).value);
      if (row.hidden !== hidden) row.hidden = hidden;
    }
  }
}
