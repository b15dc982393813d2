// Waiting machines, accepting new ones, and a node's fixes.
import { call } from './call.js';
import { draft } from './orders.js';
import { refresh } from './refresh.js';
import { by, main, showNotice } from './notice.js';
import { localStamp } from './time.js';

async function approve(form) {
  const { machine, code, fingerprint } = form.dataset;
  const hostname = form.elements.hostname.value;
  // A running machine has no disk to choose.
  const { disk, erase } = form.elements;
  const erased = disk ? { diskId: disk.value, confirmation: erase.value } : {};
  // A name that the machine asked for was never typed, so nothing has checked it yet.
  if (hostname === form.elements.hostname.defaultValue) {
    await isKnown(form);
    if (!form.reportValidity()) return;
  }
  await call('POST', `/api/host/devices/${machine}/approve-install`, { hostname, ...erased });
  form.closest('section').hidden = true;
  // The page never fills in the fingerprint: it must be typed from the machine's own screen.
  const atWorker = `approve it on the worker's host: lucia-enrollment-worker approve ${code} --fingerprint HEX, where HEX is the fingerprint on the machine's own screen.`;
  if (!main.dataset.fleet) {
    showNotice(`Approved as ${hostname}. Now ${atWorker}`);
    return;
  }
  showNotice(`Approved as ${hostname}.${disk ? ' The installation can start, but the machine joins only once you sign.' : ''}`);
  try {
    await draft('admit', [machine], JSON.stringify({ fingerprint, hostname }));
  } catch (error) {
    showNotice(`Approved as ${hostname}, but the order for your signature could not be drafted (${error.message}). Draft it below, or ${atWorker}`, true);
  }
  refresh();
}

// Checks whether the name is in use. Replacing a node needs the owner key, so the page only shows the command.
export async function isKnown(form) {
  const input = form.elements.hostname;
  const view = await call('GET', '/api/host/nodes');
  const node = view.nodes.find((node) => node.hostname === input.value && node.nodeId !== form.dataset.machine);
  const taken = Boolean(node) || (input.value !== '' && form.dataset.removed.split(' ').includes(input.value));
  by('replaces').hidden = !taken;
  input.setCustomValidity(taken ? 'This name is in use. See below.' : '');
  if (!taken) return;
  by('replaces-listed').hidden = !node;
  by('replaces-removed').hidden = Boolean(node);
  by('replaces-name').textContent = input.value;
  by('replaces-node').textContent = input.value;
  if (form.elements.disk) by('replaces-disk').textContent = form.elements.disk.value || 'ID';
  if (!node) return;
  by('replaces-id').textContent = node.verificationCode;
  by('replaces-seen').textContent = node.lastSeenAt ? ` (last seen ${localStamp(node.lastSeenAt)})` : ' (never seen)';
}

const machineAction = (verb, done, question) => async ({ dataset }) => {
  if (question && !confirm(question)) return;
  await call('POST', `/api/host/devices/${dataset.machine}/${verb}`);
  if (location.pathname === '/') {
    await refresh();
    showNotice(done);
    main.focus();
  } else {
    location.assign('/');
  }
};

const setWindow = (method, body, done) => async () => {
  await call(method, '/api/host/onboarding/window', body);
  await refresh();
  showNotice(done);
  main.focus();
};

export const ACTS = {
  'open-window': setWindow('POST', { minutes: 30 }, 'New machines can now ask to join.'),
  'close-window': setWindow('DELETE', undefined, 'New machines can no longer ask to join.'),
  'ignore-disk': ({ dataset: { id, label } }) => draft('label', [id], JSON.stringify({ set: Object.fromEntries([label.split('=')]) })),
  'watch-disk': ({ dataset: { id, label } }) => draft('label', [id], JSON.stringify({ remove: [label] })),
  unmute: async ({ dataset: { id, only } }) => {
    const { hostname } = await call('POST', `/api/host/nodes/${id}/mute`, { seconds: 0, only });
    await refresh();
    showNotice(`${only ? `${only} on ` : ''}${hostname} is no longer muted.`);
  },
  reject: machineAction('reject', 'Rejected.', 'Reject this machine? It stays on the list until it is dismissed or restored.'),
  restore: machineAction('restore', 'Machine restored.'),
  dismiss: machineAction('dismiss', 'Machine dismissed.', 'Dismiss this machine? It can ask to join again while the controller accepts new machines.'),
};

export const FORMS = { 'approve-form': approve };
