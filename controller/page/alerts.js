// Testing a receiver, and muting a node.
import { ACTS, FORMS } from './lucia.js';
import { call } from './call.js';
import { showNotice } from './notice.js';
import { refresh } from './refresh.js';

async function mute(id, seconds, near) {
  const { hostname, until } = await call('POST', `/api/host/nodes/${id}/mute`, { seconds });
  await refresh();
  showNotice(until ? `Muted ${hostname}.` : `${hostname} is no longer muted.`, false, near);
}

Object.assign(ACTS, {
  'test-receiver': async ({ dataset: { receiver } }) => {
    await call('POST', '/api/host/alerts/tests', { receiver });
    showNotice(`Requested a test for ${receiver}. Its result appears under Recent deliveries in a few seconds.`);
  },
  unmute: ({ dataset: { id } }) => mute(id, 0),
});
FORMS['mute-form'] = ({ elements: { node, seconds } }) => mute(node.value, Number(seconds.value), seconds);
