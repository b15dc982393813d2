// The script of a server's document: the value under the pointer, or at the arrow keys, in each chart.
import './lucia.js';
import './tabs.js';
import { by, main } from './notice.js';

// The labels follow the fleet until someone types. From then on the form remembers which ones it showed.
by('labels')?.addEventListener('input', () => { by('labels-seen').value = String(by('labels-seen').value); });

// One marker for all charts. It lives outside them, so a refresh does not remove it.
const marker = Object.assign(document.createElement('div'), { id: 'marker', hidden: true });
const words = marker.appendChild(Object.assign(document.createElement('span'), { role: 'status' }));
main.append(marker);

// Each point is its age in seconds, then its value in words.
const pointsOf = (chart) => chart.dataset.values.split(';').map((point) => {
  const [, age, value] = point.match(/(\d+) (.*)/);
  return { age: Number(age), share: Math.max(0, 1 - age / chart.dataset.seconds), value };
});

let shown = 0;
function show(chart, points, index) {
  shown = Math.max(0, Math.min(points.length - 1, index));
  const [{ age, share, value }, box] = [points[shown], chart.getBoundingClientRect()];
  const day = chart.dataset.seconds > 3600 ? { month: 'short', day: 'numeric' } : {};
  const time = new Date(Date.parse(chart.dataset.end) - age * 1000).toLocaleString([], { ...day, hour: '2-digit', minute: '2-digit', hourCycle: 'h23', timeZoneName: 'short' });
  words.textContent = `${value} · ${time}`;
  // The label slides along the line, so it never leaves the chart.
  words.style.translate = `${-share * 100}%`;
  Object.assign(marker.style, { left: `${scrollX + box.left + box.width * (2 + 300 * share) / 304}px`, top: `${scrollY + box.top}px`, height: `${box.height}px` });
  marker.hidden = false;
}

const chartOf = ({ target }) => target.closest?.('svg[data-values]');

function point(event) {
  const chart = chartOf(event);
  if (!chart) {
    marker.hidden = true;
    return;
  }
  const [points, box] = [pointsOf(chart), chart.getBoundingClientRect()];
  const distances = points.map(({ share }) => Math.abs(share - (event.clientX - box.left) / box.width));
  show(chart, points, distances.indexOf(Math.min(...distances)));
}

addEventListener('hashchange', () => { marker.hidden = true; });
document.addEventListener('pointermove', point);
document.addEventListener('pointerdown', point);
document.addEventListener('focusin', (event) => {
  const chart = chartOf(event);
  if (!chart) marker.hidden = true;
  else if (chart.matches(':focus-visible')) show(chart, pointsOf(chart), Infinity);
});
document.addEventListener('keydown', (event) => {
  const [chart, to] = [chartOf(event), { ArrowLeft: shown - 1, ArrowRight: shown + 1, Home: 0, End: Infinity }[event.key]];
  if (event.key === 'Escape') marker.hidden = true;
  if (!chart || to === undefined) return;
  event.preventDefault();
  show(chart, pointsOf(chart), to);
});
