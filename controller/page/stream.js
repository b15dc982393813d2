// The controller's stream of changes. A browser opens only six connections to a host, so all tabs share one stream: the
// tab with the lock reads it and passes each event on.
const NAME = 'lucia-stream';
const EVENTS = ['nodes', 'list', 'orders', 'tick'];

// Calls `receive(name, data)` for each event, and with `opening`, `lost` or `refused` for the stream itself.
// Returns a function that makes this tab open the stream again, whichever tab had it.
export function subscribe(receive) {
  const channel = new BroadcastChannel(NAME);
  let source = null;
  // For tabs that join later: every row, and the last of each other event.
  const [rows, latest] = [new Map(), new Map()];

  function publish(name, data) {
    if (name === 'nodes') for (const row of data.rows) rows.set(row.id, row);
    else latest.set(name, data);
    channel.postMessage({ name, data });
    receive(name, data);
  }

  const me = crypto.randomUUID();
  channel.addEventListener('message', ({ data: { name, data, to, from } }) => {
    if (name !== 'joined') {
      if (!to || to === me) receive(name, data);
    } else if (source?.readyState === EventSource.OPEN) {
      for (const event of [['nodes', { rows: [...rows.values()] }], ...latest]) channel.postMessage({ name: event[0], data: event[1], to: from });
    }
  });

  function open() {
    source?.close();
    const own = new EventSource('/api/host/stream');
    own.addEventListener('open', () => [rows, latest].forEach((map) => map.clear()));
    for (const name of EVENTS) own.addEventListener(name, ({ data }) => publish(name, JSON.parse(data)));
    // An EventSource reconnects after a network error, but not after a refusal.
    own.addEventListener('error', () => publish(own.readyState === EventSource.CLOSED ? 'refused' : 'lost'));
    source = own;
    publish('opening');
  }

  // The lock ends with the tab, or when another tab takes it. This one then waits for its turn again.
  let waiting = null;
  function lead(steal) {
    waiting?.abort();
    const own = waiting = new AbortController();
    source?.close();
    const read = () => new Promise(open);
    navigator.locks.request(NAME, steal ? { steal } : { signal: own.signal }, read).catch(({ name }) => {
      if (waiting === own && name === 'AbortError') lead(false);
    });
  }

  lead(false);
  channel.postMessage({ name: 'joined', from: me });
  return () => lead(true);
}
