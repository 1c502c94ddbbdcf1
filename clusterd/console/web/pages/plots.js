import { html, useState } from '../vendor/preact.js'
import { bytes, plural, shortImage, words } from '../lib/format.js'
import { Plot, Scale, clock } from '../lib/plot.js'
import { Choice, Failure, Panel, param, setParam, usePolled } from '../lib/ui.js'

const pollInterval = 15e3
const maxListedRollouts = 10
const maxListedNodes = 3

// digits returns a number with two significant digits, or with three from 100 on: 0.25, 47, 163, 1.25K.
const digits = n => n.toLocaleString('en', { maximumSignificantDigits: n < 100 ? 2 : 3, notation: 'compact' })

const share = (part, traffic) => (traffic?.requests ? (100 * traffic[part]) / traffic.requests : undefined)

const trafficMetrics = [
  {
    title: 'Requests',
    format: n => `${digits(n)}/s`,
    least: 1,
    empty: 'Not counted yet',
    lines: [{ name: 'total', colour: 'blue', hasArea: true, value: p => p.traffic && p.traffic.requests / p.seconds }],
  },
  {
    title: 'Errors',
    format: n => `${digits(n)}%`,
    least: 1,
    empty: 'No requests',
    lines: [
      { name: '5xx', colour: 'red', hasArea: true, value: p => share('server_errors', p.traffic) },
      { name: '4xx', colour: 'grey', value: p => share('client_errors', p.traffic) },
    ],
  },
  {
    title: 'Latency',
    format: seconds => (seconds < 1 ? `${digits(1000 * seconds)} ms` : `${digits(seconds)} s`),
    least: 0.001,
    empty: 'No requests',
    lines: [
      { name: 'p50', colour: 'blue', hasArea: true, value: p => p.traffic?.p50 },
      { name: 'p95', colour: 'teal', value: p => p.traffic?.p95 },
      { name: 'p99', colour: 'grey', value: p => p.traffic?.p99 },
    ],
  },
]

const usageMetrics = [
  {
    title: 'CPU',
    format: milli => (milli < 1000 ? `${digits(milli)}m` : `${digits(milli / 1000)} CPU`),
    least: 2,
    empty: 'No pods measured',
    lines: [{ name: 'all pods', colour: 'teal', hasArea: true, value: p => p.usage?.cpu }],
  },
  {
    title: 'Memory',
    format: bytes,
    least: 2 << 20,
    base: 1024,
    empty: 'No pods measured',
    lines: [{ name: 'all pods', colour: 'teal', hasArea: true, value: p => p.usage?.memory }],
  },
]

const ranges = [
  ['15m', '15m'],
  ['1h', '1h'],
]

const views = [
  ['plots', 'Plots'],
  ['table', 'Table'],
]

// listRollouts returns the rollouts of apps within a scale as the marks of a plot, oldest first.
function listRollouts(apps, scale) {
  const marks = apps
    .flatMap(app => [app.status.rollout, ...(app.status.history ?? [])].map(rollout => ({ app, ...rollout })))
    .filter(r => r.started_at)
    .map(r => ({
      key: `${r.app.meta.name}/${r.number}`,
      from: Date.parse(r.started_at),
      to: r.ended_at ? Date.parse(r.ended_at) : scale.to,
      label: `#${r.number}`,
      style: ['failed', 'rolled_back', 'paused'].includes(r.phase) ? 'failed' : '',
      text: `${apps.length > 1 ? r.app.meta.name + ', ' : ''}${r.reason || shortImage(r.image)}, ${words(r.phase)}`,
    }))
    .filter(mark => mark.to > scale.from)
    .sort((a, b) => a.from - b.from)

  // Of labels that would cover each other, the last one stays.
  const isCovered = (mark, next) => next && scale.position(next.from) - scale.position(mark.from) < 7

  return marks.map((mark, i) => ({ ...mark, name: mark.label, label: !isCovered(mark, marks[i + 1]) && mark.label }))
}

// Plots shows the last hour of the app or route at a path of the API, with the rollouts of apps. Requests are
// shown if isRouted is set, or if there were some.
export function Plots({ path, apps, isRouted }) {
  const { value: series, error } = usePolled(`${path}/series`, pollInterval)
  const [selectedTime, select] = useState()
  const [view, setView] = useState('plots')
  const range = param('range') === '15m' ? '15m' : '1h'

  // The time comes from the server, because the clock of the browser may differ.
  const step = 1000 * parseInt(series?.step ?? '30s')
  const all = (series?.points ?? []).map(p => ({ ...p, time: Date.parse(p.at), seconds: step / 1000 }))
  const points = range === '15m' ? all.slice(-(15 * 60e3) / step) : all
  const end = points.at(-1)?.time ?? Date.now()
  const scale = new Scale(points[0]?.time ?? end - 3600e3, end + step / 2)

  const selected = points.find(p => p.time === selectedTime)
  const marks = listRollouts(apps, scale)
  const hasTraffic = isRouted || all.some(p => p.traffic?.requests)
  const metrics = hasTraffic ? [...trafficMetrics, ...usageMetrics] : usageMetrics
  const pods = (selected ?? points.at(-1))?.usage?.pods
  const shared = { points, step, scale, marks, selected, onSelect: select }

  return html`
    <${Panel}
      title=${range === '1h' ? 'Last hour' : 'Last 15 minutes'}
      note=${series && `at ${clock(selected?.time ?? end, true)}${pods ? `, ${plural(pods, 'pod')}` : ''}`}
      more=${html`
        <${Choice} label="View" options=${views} value=${view} onChange=${setView} />
        <${Choice}
          label="Time"
          options=${ranges}
          value=${range}
          onChange=${r => setParam('range', r === '1h' ? '' : r)}
        />
      `}
    >
      <${Failure} error=${error} />
      <${Unreachable} nodes=${series?.unreachable} />
      ${
        view === 'table'
          ? html`<${Table} metrics=${metrics} points=${points} />`
          : html`
            <div class="plots">
              ${metrics.map(metric => html`<${Plot} key=${metric.title} metric=${metric} ...${shared} />`)}
            </div>
          `
      }
      <p class="legend rollouts">
        ${marks.slice(-maxListedRollouts).map(
          mark => html`
            <span key=${mark.key}>
              <b class=${mark.style ? 'bad' : 'tf'}>Rollout ${mark.name}</b> ${clock(mark.from)}, ${mark.text}
            </span>
          `,
        )}
        ${
          points.some(p => p.partial && (p.traffic || p.usage)) &&
          html`<span><i class="partial"></i>a node has no record, so the numbers may be too low</span>`
        }
        <span class="faint">
          ${hasTraffic ? 'Only requests through routes count.' : 'Requests appear when a route leads to this app.'}
        </span>
      </p>
    </${Panel}>
  `
}

function Unreachable({ nodes }) {
  if (!nodes?.length) return null

  const more = nodes.length > maxListedNodes ? ` and ${nodes.length - maxListedNodes} more` : ''

  return html`
    <p class="warning">
      No answer from ${nodes.slice(0, maxListedNodes).join(', ')}${more}: the requests and pods there are missing.
    </p>
  `
}

// Table has the values of the plots as text, newest first.
function Table({ metrics, points }) {
  const columns = metrics.flatMap(({ title, lines, format }) =>
    lines.map(({ name, value }) => ({
      title: lines.length > 1 ? `${title} ${name}` : title,
      cell: point => (value(point) === undefined ? '–' : format(value(point))),
    })),
  )

  return html`
    <div class="scroll values" tabIndex="0">
      <table>
        <thead>
          <tr><th>Time</th>${columns.map(column => html`<th key=${column.title}>${column.title}</th>`)}</tr>
        </thead>
        <tbody>
          ${points.toReversed().map(
            point => html`
              <tr key=${point.time}>
                <td class="amount">${clock(point.time, true)}${point.partial && ' (partial)'}</td>
                ${columns.map(column => html`<td key=${column.title} class="amount">${column.cell(point)}</td>`)}
              </tr>
            `,
          )}
        </tbody>
      </table>
    </div>
  `
}
