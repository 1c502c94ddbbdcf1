import { html } from '../vendor/preact.js'
import { cluster, getTable } from '../lib/cluster.js'
import { bytes, plural, shortImage, toSentence, words } from '../lib/format.js'
import { List } from '../lib/list.js'
import { Notice, isComplete, useLoad } from '../lib/load.js'
import { Badge, findState, hasExpired, isPaused, rankState } from '../lib/state.js'
import { Age } from '../lib/time.js'
import { Meter, PodSquare } from '../lib/ui.js'
import { Notes, listPauses } from './findings.js'
import { Used, useMachines } from './machine.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { Column } from '../lib/list.js' */
/** @import { Load } from '../lib/load.js' */

/** @param {Row} row */
const fullName = ({ namespace, name }) => (namespace ? `${namespace}/${name}` : name)

/** @type {Column} */
export const nameColumn = ['Name', fullName, fullName]

/** @type {Column} */
const ageColumn = ['Age', row => html`<${Age} at=${row.created_at} />`, row => -Date.parse(row.created_at)]

/**
 * stateColumn sorts by severity.
 * @param {string} kind
 * @returns {Column}
 */
export const stateColumn = kind => [
  'State',
  row => html`<${Badge} kind=${kind} row=${row} />`,
  row => rankState(findState(kind, row)),
]

/** @type {(title: string, field: string) => Column} */
const countColumn = (title, field) => [title, row => row[field], row => row[field]]

/** @type {(kind: string) => (row: Row) => string} */
export const linkOf = kind => row => `/${kind}s/${fullName(row)}`

/**
 * ListPage lists the objects of a kind. Its headline has their number only if that is known.
 * @param {object} props
 * @param {string} props.kind
 * @param {Column[]} props.columns
 * @param {string} [props.noun]
 * @param {string} [props.hint] How to get the first one.
 * @param {boolean} [props.hasPages]
 * @param {Load<Row[]>} [props.load]
 * @param {unknown} [props.children] Shown below the table.
 */
function ListPage({ kind, columns, noun = kind, hint = '', hasPages = true, load, children }) {
  load ??= getTable(`${kind}s`).load()

  const rows = isComplete(load) && load.value
  const namespaces = (load.value ?? []).map(row => (kind === 'namespace' ? row.name : row.namespace))
  const title = rows ? plural(rows.length, noun) : toSentence(`${noun}s`).slice(0, -1)

  return html`
    <h1>${title}</h1>
    <section class="panel list" aria-label=${title}>
      <${List}
        kind=${kind}
        load=${load}
        what=${`the ${noun}s`}
        empty=${`No ${noun}s yet. ${hint}`}
        columns=${columns}
        link=${hasPages && linkOf(kind)}
      />
      ${children}
      <${Notes} notes=${listPauses(namespaces)} />
    </section>
  `
}

/** @param {Row} app */
const renderPods = app => html`
  <span class="squares">
    ${cluster.pods
      .of(`app/${fullName(app)}`)
      .slice(0, 24)
      .map(pod => html`<${PodSquare} key=${pod.uid} pod=${pod} />`)}
  </span>
`

/** @type {Column[]} */
const appColumns = [
  nameColumn,
  stateColumn('app'),
  [
    'Ready',
    app => (app.reason === 'paused' ? '–' : `${app.ready}/${app.desired}`),
    app => (app.desired ? app.ready / app.desired : 1),
  ],
  ['Pods', renderPods],
  ['Image', app => html`<code>${shortImage(app.image)}</code>`, app => app.image],
  ageColumn,
]

export const firstAppHint = 'The guide First app starts one, and so does clusterd run.'

export const AppList = () => html`<${ListPage} kind="app" columns=${appColumns} hint=${firstAppHint} />`

/**
 * findNextRun returns when a job runs next. The schedule of a paused job goes on, but its runs are skipped.
 * @param {Row} job
 */
const findNextRun = job => (isPaused('job', job) ? '' : (job.next ?? ''))

/** @type {Column[]} */
const jobColumns = [
  nameColumn,
  stateColumn('job'),
  [
    'Last run',
    ({ last }) => (last ? html`${last.phase} <${Age} at=${last.started_at} />` : 'never'),
    ({ last }) => last?.started_at ?? '',
  ],
  ['Schedule', job => html`<code>${job.schedule}</code>`, job => job.schedule ?? ''],
  ['Next run', job => findNextRun(job) && new Date(job.next).toLocaleString(), findNextRun],
  ageColumn,
]

export const JobList = () => html`<${ListPage} kind="job" columns=${jobColumns} />`

/** @type {Column[]} */
const poolColumns = [
  nameColumn,
  stateColumn('nodepool'),
  countColumn('Ready', 'ready'),
  countColumn('Needed', 'needed'),
  countColumn('Removable', 'removable'),
  countColumn('Maximum', 'max_nodes'),
  ageColumn,
]

/**
 * sumPods adds up a number of the pods that a node runs. It returns nothing unless all pods are known.
 * @param {Row} node
 * @param {(pod: Row) => number} count
 */
export function sumPods(node, count) {
  const { value, missing } = cluster.pods.load(cluster.pods.liveOn(node.name))
  return missing ? undefined : value?.reduce((sum, pod) => sum + count(pod), 0)
}

/**
 * describeDevices returns how many devices of each kind the pods of a node request.
 * @param {Row} node
 */
export const describeDevices = node =>
  Object.entries(node.devices ?? {})
    .map(([kind, total]) => `${sumPods(node, pod => pod.devices?.[kind] ?? 0) ?? '?'} of ${total} ${kind}`)
    .join(', ')

/** @type {(title: string, resource: string) => Column} */
function requestedColumn(title, resource) {
  /** @param {Row} node */
  const percent = node => Math.round((100 * (sumPods(node, pod => pod[resource]) ?? NaN)) / node[resource])

  return [title, node => (Number.isFinite(percent(node)) ? `${percent(node)}%` : '–'), node => percent(node) || 0]
}

/** @type {(title: string, key: string) => Column} */
const labelColumn = (title, key) => [title, node => node.labels?.[key], node => node.labels?.[key] ?? '']

export function NodeList() {
  const { machines, load: usage } = useMachines()

  /** @type {(title: string, resource: string) => Column} */
  const usageColumn = (title, resource) => [
    title,
    node => html`<${Used} usage=${machines.get(node.name)} resource=${resource} />`,
    node => machines.get(node.name)?.used[resource] / machines.get(node.name)?.total[resource] || 0,
  ]

  /** @type {Column[]} */
  const devices = [['Devices requested', describeDevices, describeDevices]]

  /** @type {Column[]} */
  const columns = [
    nameColumn,
    stateColumn('node'),
    ['Pods', node => sumPods(node, () => 1) ?? '–', node => sumPods(node, () => 1) ?? 0],
    usageColumn('CPU', 'cpu_millicores'),
    usageColumn('Memory', 'memory'),
    usageColumn('Disk', 'disk'),
    requestedColumn('CPU requested', 'cpu'),
    requestedColumn('Memory requested', 'memory'),
    ...(cluster.nodes.all().some(node => node.devices) ? devices : []),
    ...(cluster.nodepools.size ? [labelColumn('Pool', 'pool')] : []),
    labelColumn('Zone', 'zone'),
    ageColumn,
  ]

  return html`
    <${ListPage} kind="node" columns=${columns}>
      ${cluster.nodes.size > 0 && html`<${Notice} load=${usage} what="the usage" />`}
    </${ListPage}>
    ${
      cluster.nodepools.size > 0 &&
      html`<${ListPage} kind="nodepool" noun="node pool" columns=${poolColumns} hasPages=${false} />`
    }
  `
}

/** @param {Row} service */
const listPorts = ({ ports = {}, all_ports }) =>
  Object.values(ports ?? {})
    .map(port => port.port + (port.node_port ? `:${port.node_port}` : ''))
    .concat(all_ports ? ['all'] : [])
    .join(', ')

/** @type {(service: Row) => unknown} */
const linkApps = ({ namespace, apps = [] }) =>
  [...apps].map((app, i) => html`${i > 0 && ', '}<a href=${`/apps/${namespace}/${app}`}>${app}</a>`)

/** @type {Column[]} */
const serviceColumns = [
  nameColumn,
  stateColumn('service'),
  ['App', linkApps, service => service.apps?.join() ?? ''],
  ['Ready pods', service => (service.resolves_to ? 'outside' : service.endpoints), service => service.endpoints],
  ['Address', service => html`<code>${service.resolves_to?.join(', ') ?? service.ip}</code>`],
  ['Ports', listPorts],
  ageColumn,
]

export const ServiceList = () => html`<${ListPage} kind="service" columns=${serviceColumns} />`

/** @type {Column[]} */
const routeColumns = [
  nameColumn,
  stateColumn('route'),
  ['Hosts', route => route.hosts?.join(', '), route => route.hosts?.[0] ?? ''],
  ['Services', route => route.services?.join(', ')],
  [
    'Certificate expires',
    ({ certificate: c }) => c && (hasExpired(c) ? 'expired on ' : '') + new Date(c.not_after).toLocaleDateString(),
    ({ certificate }) => certificate?.not_after ?? '',
  ],
  ageColumn,
]

export const RouteList = () => html`<${ListPage} kind="route" columns=${routeColumns} />`

/**
 * renderFullness shows the used share of a volume's space or inodes, whichever is higher.
 * @param {Row} volume
 */
export const renderFullness = ({ usage, used_percent }) =>
  usage ? html`<${Meter} value=${used_percent} limit=${100} /> ${usage}` : html`<span class="faint">not measured</span>`

/**
 * describeSize returns the real size of a volume, and the declared one while it waits to grow.
 * @param {Row} volume
 */
export const describeSize = ({ size, declared_size }) =>
  bytes(size) + (declared_size > size ? `, declared ${bytes(declared_size)}` : '')

/** @type {Column[]} */
const volumeColumns = [
  nameColumn,
  stateColumn('volume'),
  ['Size', describeSize, volume => volume.size],
  ['Full', renderFullness, volume => volume.used_percent ?? -1],
  ['Node', ({ node }) => node && html`<a href=${`/nodes/${node}`}>${node}</a>`, ({ node }) => node ?? ''],
  [
    'Last backup',
    ({ has_backup, backed_up_at }) => has_backup && (backed_up_at ? html`<${Age} at=${backed_up_at} />` : 'none yet'),
    volume => -Date.parse(volume.backed_up_at) || 0,
  ],
  ['Used by', volume => volume.used_by?.join(', ')],
  ageColumn,
]

export const VolumeList = () => html`<${ListPage} kind="volume" columns=${volumeColumns} />`

/** @param {Row} image */
const imageScope = image => (image.shared ? 'all' : image.namespace)

/**
 * describeUsers names what uses an image. The API names nothing for a shared one, whose users are in other namespaces.
 * @param {Row} image
 */
function describeUsers({ used_by, shared, state }) {
  if (state === 'unused') return 'nothing'
  return shared ? 'not listed for a shared image' : used_by?.join(', ')
}

/** @type {Column[]} */
const imageColumns = [
  countColumn('Image', 'image'),
  stateColumn('image'),
  ['Namespace', imageScope, imageScope],
  ['Tags', image => image.tags?.join(', ')],
  ['Digest', image => html`<code>${image.digest}</code>`],
  ['Size', image => bytes(image.size), image => image.size],
  ['Copies', image => [words(image.state), image.nodes?.join(', ')].filter(Boolean).join(' on ')],
  ['Used by', describeUsers],
  ['Loaded', image => html`<${Age} at=${image.loaded_at} />`, image => -Date.parse(image.loaded_at)],
]

export const ImageList = () => html`
  <${ListPage}
    kind="image"
    noun="loaded image"
    hint="Load one with clusterd image load."
    columns=${imageColumns}
    hasPages=${false}
  />
`

/** @type {Column[]} */
const namespaceColumns = [nameColumn, stateColumn('namespace'), ['Description', namespace => namespace.description]]

export function NamespaceList() {
  const all = cluster.namespaces.load()
  const isForbidden = all.status === 'forbidden'

  // A user who may not list namespaces can still read those in which they work.
  const me = useLoad(isForbidden && '/v1/me')
  const value = me.value && [...(me.value.namespaces ?? [])].map(name => ({ uid: name, name }))
  const mine = { ...me, value, missing: 'you see only those in which you have rights' }

  const columns = isForbidden ? [nameColumn] : namespaceColumns // the states cover only what the user may read

  return html`<${ListPage} kind="namespace" columns=${columns} load=${isForbidden ? mine : all} />`
}
