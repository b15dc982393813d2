// Signing in, and Account: passkeys, sessions and tokens.
import { QUIET, call, look } from './call.js';
import { forget } from './forms.js';
import { refresh } from './refresh.js';
import { by, main, showError, showNotice } from './notice.js';
import { asserted, base64, codeOf, sha256, utf8 } from './text.js';

// The page that an alert links to. Another site can write the fragment, so it can name no other page.
const linked = /^#(\/alerts|\/servers\/[0-9a-f]{32})$/.exec(location.hash)?.[1];

// A link from another site is followed without the session's cookie, even if there is one.
async function followLinkIfSignedIn() {
  if (!linked) return;
  const answer = await fetch(linked, { headers: QUIET, credentials: 'same-origin' }).catch(() => null);
  if (answer && !answer.redirected && [200, 404].includes(answer.status)) location.replace(linked);
}

// The link of `luciactl page`. Its secret leaves the address bar and the history before it is sent.
let secret;
async function signInWithLink() {
  if (!location.hash.startsWith('#link=')) return;
  secret = location.hash.slice('#link='.length);
  history.replaceState(null, '', location.pathname);
  await useLink(false);
}

// Any site can send the browser to a link, so only a click replaces another person's session.
async function useLink(replace) {
  const question = by('other-link');
  if (question) question.hidden = true;
  try {
    await call('POST', '/api/host/link-sessions', { secret, replace });
  } catch (error) {
    if (error.code === 'invalid_body') throw new Error('This link is incomplete. Copy all of it. For a new one, run: luciactl page');
    if (error.code !== 'role_required' || !question) throw error;
    by('other-link-names').textContent = error.message;
    question.hidden = false;
    return;
  }
  // As in signing out: what one person has typed is not for the next.
  if (replace) forget();
  location.replace('/');
}
// Pasting a link into the sign-in page loads no new document.
addEventListener('hashchange', () => signInWithLink().catch(showError));

async function signIn(button) {
  const offered = await call('GET', '/api/host/challenge');
  const challenge = await sha256(utf8(['lucia-sign-in-v1', offered.challengeId, offered.nonce].join('\n')));
  const made = await navigator.credentials.get({
    publicKey: { challenge, rpId: button.dataset.rp, userVerification: 'required', timeout: 100000 },
  });
  await call('POST', '/api/host/sessions', {
    challengeId: offered.challengeId,
    credentialId: base64(made.rawId),
    assertion: asserted(made),
  });
  // Back to where the last session expired.
  location.assign(linked ?? JSON.parse(sessionStorage.unsent ?? '{}').url ?? '/');
}

const ES256 = -7;
const RS256 = -257;

// Creates a passkey for this site. A sign-in passkey is resident, so signing in needs no user name.
async function created(form, residentKey, algorithms) {
  const label = form.elements.label.value.trim();
  const made = await navigator.credentials.create({
    publicKey: {
      challenge: crypto.getRandomValues(new Uint8Array(32)),
      rp: { id: form.dataset.rp, name: 'Lucia Nodes' },
      // The handle is random, because only the confirmation ties the passkey to a person.
      user: { id: crypto.getRandomValues(new Uint8Array(16)), name: label, displayName: label },
      pubKeyCredParams: algorithms.map((alg) => ({ type: 'public-key', alg })),
      authenticatorSelection: { residentKey, userVerification: 'required' },
      attestation: 'none',
      timeout: 100000,
    },
  });
  const key = made.response.getPublicKey();
  if (!key || !algorithms.includes(made.response.getPublicKeyAlgorithm())) throw new Error('This authenticator does not support the required kind of key. Use a different one.');
  return { label, id: made.rawId, key };
}

async function makePasskey(form) {
  const { label, id, key } = await created(form, 'required', [ES256, RS256]);
  // Compute the code here instead of trusting the controller's.
  const head = utf8('lucia-sign-in-passkey-v1\n');
  const code = await codeOf(new Uint8Array([...head, ...new Uint8Array(key), ...new Uint8Array(id)]));
  const request = await call('POST', '/api/host/passkeys', { label, credentialId: base64(id), publicKey: base64(key) });
  if (request.code !== code) throw new Error('The controller returned the code of a different passkey and may be compromised. Do not confirm it.');
  by('passkey-code').textContent = code;
  showConfirmed(false);
  by('passkey-made').hidden = false;
  by('passkey-head').focus();
  followPasskey(code);
}

function showConfirmed(isConfirmed) {
  by('passkey-head').textContent = isConfirmed ? 'Your passkey is ready' : 'Confirm it with your owner key';
  by('passkey-steps').hidden = isConfirmed;
  by('passkey-next').textContent = isConfirmed ? 'Sign in' : 'Then sign in';
}

// Polls until the passkey is confirmed, for about an hour.
let awaited = null;
async function followPasskey(code) {
  awaited = code;
  const shown = by('passkey-state');
  for (let times = 0; times < 1300 && awaited === code; times += 1) {
    const state = await look(`/passkeys?asked=${code}`).then((fresh) => fresh?.getElementById('passkey-state'), () => null);
    if (awaited !== code) return;
    if (state && shown.textContent !== state.textContent) shown.textContent = state.textContent;
    if (state?.dataset.state === 'confirmed') {
      showConfirmed(true);
      refresh();
      return;
    }
    if (state?.dataset.state === 'gone') return;
    await new Promise((go) => setTimeout(go, 3000));
  }
}

// Nothing is sent: the owner pastes it into luciactl. It is not resident, so it is not offered at sign-in.
async function makeOrdersPasskey(form) {
  // Nodes verify these, and accept only P-256 and short ids.
  const unusable = 'A passkey for orders needs a P-256 key and an id of at most 256 bytes. Some authenticators, such as Windows Hello on an older TPM, cannot make one.';
  const { label, id, key } = await created(form, 'discouraged', [ES256]).catch((error) => {
    throw ['NotSupportedError', 'NotAllowedError'].includes(error.name) ? new Error(`No passkey was created. ${unusable}`) : error;
  });
  if (id.byteLength > 256) throw new Error(unusable);
  by('orders-text').value = JSON.stringify({ label, credentialId: base64(id), publicKey: base64(key) });
  by('orders-code').textContent = await codeOf(key);
  by('orders-made').hidden = false;
  by('orders-head').focus();
  by('orders-made').scrollIntoView({ block: 'nearest' });
}

async function remove(path, done) {
  await call('DELETE', `/api/host/${path}`);
  await refresh();
  showNotice(done);
  main.focus();
}

export const ACTS = {
  start: () => Promise.all([signInWithLink(), followLinkIfSignedIn()]),
  'sign-in': signIn,
  'use-link': () => useLink(true),
  'end-session': async ({ dataset }) => {
    if (!dataset.current) return remove(`sessions/${dataset.code}`, 'Session ended.');
    await call('DELETE', `/api/host/sessions/${dataset.code}`);
    return location.assign('/sign-in');
  },
  'remove-passkey': ({ dataset }) => confirm('Remove this passkey? It will no longer sign you in, and its sessions will end.')
    && remove(`passkeys/${dataset.code}`, 'Passkey removed.'),
  'dismiss-passkey': ({ dataset }) => remove(`passkeys/${dataset.code}`, 'Passkey dismissed.'),
  'remove-token': ({ dataset }) => confirm('Remove this token? Programs that use it will lose access immediately.')
    && remove(`tokens/${dataset.code}`, 'Token removed.'),
  'passkey-form': makePasskey,
  'orders-form': makeOrdersPasskey,
};
