// Drafting orders, and signing those that the roster allows on this page.
import { call, look } from './call.js';
import { refresh } from './refresh.js';
import { by, closeDialog, main, showNotice } from './notice.js';
import { agree, followOnly, isFollowed, standing } from './standing.js';
import { asserted, base64, bytes, codeOf, sha256, utf8 } from './text.js';

export async function draft(kind, nodes, body, more = {}) {
  const { draft: { intentJson } } = await call('POST', '/api/host/drafts', { kind, nodes, body, ...more });
  const code = await codeOf(utf8(intentJson));
  by('draft-code').textContent = code;
  by('draft-link').href = `/orders/${code}`;
  by('draft-state').textContent = '';
  by('draft-head').textContent = 'Waiting for your signature';
  by('draft-sign').hidden = false;
  const takesPasskey = by('draft-not-here').dataset.kinds.split(' ').includes(kind);
  by('draft-not-here').hidden = takesPasskey;
  by('draft-link').textContent = takesPasskey ? 'View the order, or sign it with a passkey' : 'View the order';
  by('draft').hidden = false;
  closeDialog();
  by('draft-head').focus();
  follow(code);
  return code;
}

// Shows the state of the latest draft until it is final.
async function follow(code) {
  followOnly(code);
  const shown = by('draft-state');
  let shownWords = '';
  while (isFollowed(code)) {
    const state = await look(`/orders/${code}`).then((next) => next?.querySelector('[data-order-state]'), () => null);
    if (!isFollowed(code)) return;
    const words = state ? state.dataset.words : 'State unknown: the controller is unreachable, or the draft was discarded.';
    if (shownWords !== words) {
      shownWords = words;
      // If the document shows the state elsewhere too, refresh it and use that for both.
      if (state && standing()) await refresh();
      if (!isFollowed(code)) return;
      if (!agree(standing())) {
        shown.textContent = words;
        agree(state);
        refresh();
      }
    }
    if (state?.dataset.over === 'true') {
      refresh();
      return;
    }
    await new Promise((go) => setTimeout(go, 2000));
  }
}

export async function signHere({ dataset }) {
  const { draft: { intentJson } } = await call('GET', `/api/host/orders/${dataset.code}`);
  if (await codeOf(utf8(intentJson)) !== dataset.code) throw new Error('The controller returned a different order and may be compromised. Do not sign anything.');
  const keys = new Map(dataset.passkeys.split(' ').map((pair) => pair.split(':')));
  const made = await navigator.credentials.get({
    publicKey: {
      challenge: await sha256(utf8(`lucia-intent-passkey-v1\n${intentJson}`)),
      rpId: dataset.rp,
      allowCredentials: [...keys.keys()].map((id) => ({ type: 'public-key', id: bytes(id) })),
      userVerification: 'required',
      timeout: 100000,
    },
  });
  await call('POST', `/api/host/orders/${dataset.code}/signatures`, {
    owner: main.dataset.owner,
    key: keys.get(base64(made.rawId)),
    assertion: asserted(made),
  });
  await refresh();
  showNotice('Order signed.');
  main.focus();
}

export const ACTS = {
  'drop-draft': async ({ dataset }) => {
    if (!confirm('Discard this order? It can no longer be signed.')) return;
    await call('DELETE', `/api/host/orders/${dataset.code}`);
    location.assign('/orders');
  },
  // The later waves end first, so that none starts while the stop waits for its signature.
  'stop-rollout': async (button) => {
    const job = button.closest('[data-jobs]').dataset;
    const path = `/api/host/rollouts/${job.code}`;
    const isWaiting = ({ waves }) => waves.some(({ wave }) => wave.state === 'waiting');
    const rollout = await call('DELETE', path).catch(async (error) => {
      const current = await call('GET', path);
      if (isWaiting(current)) throw error;
      return current;
    });
    // After a restore, the controller cannot know whether a node has the script.
    const isOpen = ({ stage, refused }) => refused === 'before_memory' || ['running', 'queued', 'waiting'].includes(stage);
    const running = rollout.waves.filter(({ nodes }) => nodes.some(isOpen));
    await refresh();
    showNotice(running.length ? 'No further wave will start. Sign the stop to end the scripts that run.' : 'No further wave will start, and no script is running.');
    for (const { order, nodes } of running) {
      const code = await draft('exec-stop', nodes.filter(isOpen).map(({ nodeId }) => nodeId), JSON.stringify({ order }));
      if (job.passkeys) await signHere({ dataset: { ...job, code } });
    }
  },
  'sign-here': signHere,
  draft: ({ dataset }) => draft(dataset.kind, [dataset.node], dataset.body),
};
