// Saves a list as one CSV file. The controller sends it in small parts, each with a link to the next.
import { signInAgain } from './call.js';
import { showNotice } from './notice.js';

async function save(button) {
  const parts = [];
  // What is in the fields counts, even if it was not applied yet.
  const fields = [...new FormData(button.form)].filter(([, value]) => value.trim());
  for (let path = `/export${location.pathname}${fields.length ? `?${new URLSearchParams(fields)}` : ''}`; path;) {
    const answer = await fetch(path).catch(() => null);
    if (answer?.redirected) return signInAgain();
    if (answer?.status === 429) {
      await new Promise((go) => setTimeout(go, 1000));
      continue;
    }
    if (!answer?.ok) throw new Error(`The export failed (${answer?.status ?? 'no answer from the controller'}). Try again.`);
    parts.push(await answer.blob());
    path = answer.headers.get('Link')?.match(/<(.*)>/)[1];
    showNotice(`Exporting part ${parts.length}…`, false, button);
  }
  return saveFile(new Blob(parts, { type: 'text/csv' }), `lucia-${location.pathname.slice(1)}.csv`, button);
}

export function saveFile(blob, download, button) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement('a'), { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60000);
  return showNotice(`Saved ${download}.`, false, button);
}

export const ACTS = { export: save };
