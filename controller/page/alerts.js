// Testing a receiver, and muting a node.
import { ACTS, FORMS } from './lucia.js';
import { call } from './call.js';
import { closeDialog, showNotice } from './notice.js';
import { refresh } from './refresh.js';

async function mute(id, seconds) {
  const { hostname, until } = await call('POST', `/api/host/nodes/${id}/mute`, { seconds });
  closeDialog();
  await refresh();
  showNotice(until ? `Muted ${hostname}.` : `${hostname} is no longer muted.`);
}

Object.assign(ACTS, {
  'test-receiver': async ({ dataset: { receiver } }) => {
    await call('POST', '/api/host/alerts/tests', { receiver });
    showNotice(`Requested a test for ${receiver}. Its result appears under Recent deliveries in a few seconds.`);
  },
});
FORMS['mute-form'] = ({ elements: { node, seconds } }) => mute(node.value, Number(seconds.value));
