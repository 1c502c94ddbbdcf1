import { html } from '../vendor/preact.js'
import { bytes, duration } from '../lib/format.js'
import { List, Rows } from '../lib/list.js'
import { Notice, useLoad } from '../lib/load.js'
import { isPaused } from '../lib/state.js'
import { Choice, Panel, param, setParam } from '../lib/ui.js'
import { Notes, listPauses } from './findings.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { Column } from '../lib/list.js' */

const periods = [
  ['1h', '1 hour'],
  ['24h', '24 hours'],
  ['7d', '7 days'],
]

const interval = 60e3 // each request asks all nodes

/**
 * listResourceColumns returns the columns of CPU or memory. What was not measured gets no zeros.
 * @param {string} title
 * @param {string} field
 * @param {(amount: number) => string} format
 * @param {string} unit Measurements are rounded down to this.
 * @returns {Column[]}
 */
function listResourceColumns(title, field, format, unit) {
  const formatUse = (/** @type {number} */ amount) => (amount ? format(amount) : `<${unit}`)

  /** @type {(name: string, key: string) => Column} */
  const measured = (name, key) => [
    name,
    row => (row.measured_seconds ? formatUse(row[field][key]) : '–'),
    row => row[field][key],
  ]

  return [
    [`Reserved ${title}`, row => format(row[field].reserved), row => row[field].reserved],
    measured(`Average ${title}`, 'average'),
    measured(`Highest ${title}`, 'highest'),
    [`Suggested ${title}`, row => (row[field].suggested ? html`<code>${row[field].suggested}</code>` : '–')],
  ]
}

/** @param {Row} row */
const renderName = row =>
  html`${row.uid}${isPaused('app', row) && html` <span class="badge" data-state="paused">paused</span>`}`

/** @type {Column[]} */
const columns = [
  ['Name', renderName, row => row.uid],
  ...listResourceColumns('CPU', 'cpu_millicores', milli => `${milli}m`, '1m'),
  ...listResourceColumns('memory', 'memory', bytes, '1Mi'),
  [
    'Measured',
    row => (row.measured_seconds ? `${row.partial ? 'only ' : ''}${duration(1000 * row.measured_seconds)}` : 'not yet'),
    row => row.measured_seconds,
  ],
]

/**
 * toRow names an item after its namespace, its app and its sidecar.
 * @param {Row} item
 * @returns {Row}
 */
function toRow(item) {
  const uid = [item.namespace, item.app, item.container !== 'main' && item.container].filter(Boolean).join('/')

  return { ...item, uid, name: item.app ?? item.namespace }
}

// Usage has the tables of clusterd top namespaces and clusterd top apps.
export function Usage() {
  const since = param('since') || '7d'
  const load = useLoad(`/v1/usage/history?${new URLSearchParams({ since })}`, { interval })
  const namespaces = load.value?.namespaces.map(toRow) ?? []

  /** @param {string} key */
  const choose = key => setParam('since', key)

  return html`
    <h1>Usage</h1>
    <${Panel}
      title="Namespaces"
      class="usage"
      note="All pods together. Highest is the average of the busiest hour, and the suggestions are for the quota."
      more=${html`<${Choice} label="Time" options=${periods} value=${since} onChange=${choose} />`}
    >
      <${Notice} load=${load} what="the usage of namespaces" empty=${!namespaces.length && 'No namespace has had pods.'} />
      <${Rows} rows=${namespaces} columns=${columns} />
      <${Notes} notes=${listPauses(namespaces.map((/** @type {Row} */ row) => row.namespace))} />
    <//>
    <${Panel} title="Apps" note="One pod, with a row for each sidecar. Memory is without the page cache." class="usage">
      <${List}
        kind="usage"
        load=${{ ...load, value: load.value?.apps.map(toRow) }}
        what="the usage of apps"
        empty="No apps yet."
        columns=${columns}
        link=${(/** @type {Row} */ row) => `/apps/${row.namespace}/${row.app}`}
      />
    <//>
  `
}
