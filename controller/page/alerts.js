// Testing a receiver, muting a node, and setting thresholds.
import { ACTS, FORMS } from './lucia.js';
import { call } from './call.js';
import { by, closeDialog, openDialog, showNotice } from './notice.js';
import { refresh } from './refresh.js';

async function finish(message) {
  closeDialog();
  await refresh();
  showNotice(message);
}

const form = by('thresholds-form');
const measures = [...(form?.querySelectorAll('[data-measure]') ?? [])];

// Shows what is set for the chosen nodes, in each field that has not been edited.
function showCurrent() {
  const { scope, label } = form.elements;
  label.parentElement.hidden = scope.value !== 'label';
  const key = scope.value === 'label' ? label.value.split(/[ ,]+/).filter(Boolean).sort().join() || '?' : scope.value;
  const row = document.querySelector(`tr[data-key="for-${CSS.escape(key)}"]`);
  for (const field of measures) field.defaultValue = row?.dataset[field.name] ?? '';
}

function editThresholds(key) {
  const { scope, label } = form.elements;
  form.reset();
  [scope.value, label.value] = key.includes('=') ? ['label', key] : [key, ''];
  showCurrent();
  openDialog('thresholds-dialog');
}

Object.assign(ACTS, {
  'test-receiver': async ({ dataset: { receiver } }) => {
    await call('POST', '/api/host/alerts/tests', { receiver });
    showNotice(`Requested a test for ${receiver}. Its result appears under Recent deliveries in a few seconds.`);
  },
  'edit-thresholds': ({ dataset: { scope } }) => editThresholds(scope),
});

FORMS['mute-form'] = async ({ elements: { node, seconds, only } }) => {
  const body = { seconds: Number(seconds.value), only: only.value.trim() || undefined };
  const { hostname } = await call('POST', `/api/host/nodes/${node.value}/mute`, body);
  await finish(body.only ? `Muted ${body.only} on ${hostname}.` : `Muted ${hostname}.`);
};

FORMS['thresholds-form'] = async ({ elements: { scope, label } }) => {
  // Only what was edited is sent, so that another owner's change to another field stays.
  const edited = measures.filter((field) => field.value.trim() !== field.defaultValue);
  const set = edited.map((field) => `${field.name}=${field.value.trim() || 'default'}`);
  const nodes = scope.value === 'label' ? { label: label.value } : { nodeId: scope.value || undefined };
  if (set.length > 0) await call('POST', '/api/host/alerts/thresholds', { ...nodes, set });
  await finish(set.length > 0 ? 'Saved the thresholds.' : 'Nothing was changed.');
};

for (const name of ['input', 'change']) form?.addEventListener(name, ({ target }) => measures.includes(target) || showCurrent());
const [, linked] = /^#thresholds=(\w+)$/.exec(location.hash) ?? [];
if (form && [...form.elements.scope.options].some((option) => option.value === linked)) editThresholds(linked);
