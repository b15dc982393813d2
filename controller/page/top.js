// What uses a server's CPU, memory and disks. The server measures that when it is asked.
import { by } from './notice.js';
import { queryPanel, note, table } from './services.js';

// Of each list. The server's answer has at least so many of the highest by each figure.
const ROWS = 10;

function size(bytes) {
  const power = Math.min(Math.floor(Math.log2(bytes || 1) / 10), 5);
  return `${(bytes / 1024 ** power).toFixed(power ? 1 : 0)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'][power]}`;
}
const known = (value, show) => (value === undefined ? null : show(value));
const rates = (one) => [one.readPerSecond, one.writtenPerSecond].map((rate) => known(rate, (bytes) => `${size(bytes)}/s`));
const FIGURES = { cpu: (one) => one.cpuMillicores, memory: (one) => one.memoryBytes, io: (one) => one.readPerSecond + one.writtenPerSecond };

function lists({ units, containers, processes }) {
  const figure = (one) => FIGURES[by('top-sort').value](one) || 0;
  const of = ({ first }, head, moreHeads, source, more) => table([head, 'CPU', 'Memory', ...moreHeads], first.toSorted((a, b) => figure(b) - figure(a)).slice(0, ROWS)
    .map((one) => [source(one), one.name, known(one.cpuMillicores, (used) => `${(used / 10).toFixed(1)} %`), known(one.memoryBytes, size), ...more(one)]));
  return [
    units ? of(units, 'Unit', ['Read', 'Written'], ({ name }) => name, rates) : note('Units and containers are unknown, because the agent cannot read /sys/fs/cgroup.'),
    containers?.count ? of(containers, 'Container', ['Read', 'Written'], ({ name }) => `container:${name}`, rates) : '',
    processes ? of(processes, 'Process', ['PID'], () => null, ({ pid }) => [pid]) : note('Processes are unknown, because /proc hides them from the agent.'),
  ];
}

const panel = queryPanel('busiest', (list) => list('top', lists));

export const ACTS = {
  start: () => {
    by('top-sort').addEventListener('change', () => panel.read());
    panel.start();
  },
  top: () => panel.read(),
};
