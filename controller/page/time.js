// Shows the controller's UTC times in the reader's time zone.
const CLOCK = { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' };
const FORMATS = {
  full: { year: 'numeric', month: 'short', day: 'numeric', ...CLOCK, second: '2-digit', timeZoneName: 'short' },
  clock: CLOCK,
  day: { month: 'short', day: 'numeric' },
};
const INSTANT = /\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g;

// 2026-11-30 20:51:20, for columns.
export function localStamp(instant) {
  const date = new Date(instant);
  return new Date(date - date.getTimezoneOffset() * 60000).toISOString().slice(0, 19).replace('T', ' ');
}

// A formatter is costly to create, and a list has hundreds of times.
const formatters = {};
const format = (instant, name) => (formatters[name] ??= new Intl.DateTimeFormat([], FORMATS[name])).format(new Date(instant));

// Commands, output and the text that an owner signs stay as they are.
function localizeSentences(part) {
  const texts = part.ownerDocument.createTreeWalker(part, NodeFilter.SHOW_TEXT);
  for (let text; (text = texts.nextNode());) {
    if (!text.data.match(INSTANT) || text.parentElement.closest('pre, code')) continue;
    const local = part.matches('.ledger') ? localStamp : (instant) => format(instant, 'full');
    text.data = text.data.replace(INSTANT, (instant) => (Date.parse(instant) ? local(instant) : instant));
  }
}

export function localize(root) {
  for (const time of root.querySelectorAll('time[datetime]')) {
    if (time.title) time.title = format(time.dateTime, 'full');
    if (time.dataset.format) time.textContent = format(time.dateTime, time.dataset.format);
    else if (time.textContent === time.dateTime) time.textContent = format(time.dateTime, 'full');
  }
  root.querySelectorAll('.why, .notice, .lead, dl, .rows, .ledger, [data-live=removed]').forEach(localizeSentences);
}

// A filter's day is sent with its offset from UTC, such as 2026-11-30+01:00.
document.querySelector('.filter')?.addEventListener('formdata', ({ formData }) => {
  for (const [name, clock] of [['since', '00:00'], ['until', '23:59']]) {
    const west = new Date(`${formData.get(name)}T${clock}`).getTimezoneOffset();
    if (west) formData.set(name, `${formData.get(name)}${west > 0 ? '-' : '+'}${new Date(Math.abs(west) * 60000).toISOString().slice(11, 16)}`);
  }
});
