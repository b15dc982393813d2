// Calls to the controller.
import { keep } from './forms.js';
import { main } from './notice.js';

// Background requests do not extend the session.
export const QUIET = { 'Lucia-Background': '1' };

class Refused extends Error {
  constructor(error, status) {
    super(error.message);
    this.code = error.code;
    this.status = status;
  }
}

// The session has expired: save unsent input, then sign in.
export function signInAgain() {
  keep(true);
  location.assign('/sign-in');
}

export async function call(method, path, body, headers = {}) {
  const options = { method, headers: { ...headers }, credentials: 'same-origin' };
  if (body !== undefined) {
    options.headers['Content-Type'] = 'application/json';
    options.body = JSON.stringify(body);
  }
  let answer;
  try {
    answer = await fetch(path, options);
  } catch {
    throw new Error('Cannot reach the controller. Check your connection and try again.');
  }
  const value = await answer.json().catch(() => ({}));
  if (answer.ok) return value;
  if (answer.status === 403 && value.error?.code === 'actor_required' && main.dataset.signed === 'yes' && location.pathname !== '/sign-in') {
    signInAgain();
  }
  throw new Refused(value.error ?? { code: String(answer.status), message: `The request failed (HTTP ${answer.status}). Try again.` }, answer.status);
}

// Milliseconds. A request on a dead connection would otherwise hold up every later refresh.
const LOOK_MAX = 20000;

// Fetches a document in the background, even a "not found" one. Returns null on other errors.
export async function look(path) {
  const answer = await fetch(path, { headers: QUIET, credentials: 'same-origin', signal: AbortSignal.timeout(LOOK_MAX) });
  if (answer.redirected) {
    signInAgain();
    return null;
  }
  return answer.ok || answer.status === 404 ? new DOMParser().parseFromString(await answer.text(), 'text/html') : null;
}
