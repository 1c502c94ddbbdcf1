import { html } from '../vendor/preact.js'
import { cluster, findState } from '../lib/cluster.js'
import { bytes, plural, shortImage, words } from '../lib/format.js'
import { Age, List, PodSquare, State, describeState, matchesText } from '../lib/ui.js'
import { Used, useMachines } from './machine.js'

const full = o => (o.namespace ? `${o.namespace}/${o.name}` : o.name)
const name = o => full(o)
const age = ['Age', o => html`<${Age} at=${o.created_at} />`, o => -Date.parse(o.created_at)]

// stateColumn sorts by severity. healthy returns the word for an object without a problem.
const stateColumn = (kind, healthy = () => 'ready') => [
  'State',
  o => html`<${State} kind=${kind} object=${o} healthy=${healthy(o)} />`,
  o => {
    const [colour, text] = describeState(kind, o, healthy(o))
    return `${['soft', 'wait', 'bad'].indexOf(colour)} ${text}`
  },
]

function readyPods(service) {
  if (service.resolves_to) return html`<span class="soft">outside</span>`
  if (service.reason === 'sleeping') return html`<span class="soft">sleeping</span>`

  return html`<span class=${service.endpoints ? '' : 'bad'}>${service.endpoints}</span>`
}

const linkApps = ({ namespace, apps = [] }) =>
  apps.map((app, i) => html`${i > 0 && ', '}<a href=${`/apps/${namespace}/${app}`}>${app}</a>`)

const page = (title, rows, empty, columns, link) => html`
  <h1>${title}</h1>
  <section class="panel list" aria-label=${title}>
    <${List} rows=${rows} empty=${empty} columns=${columns} link=${link} matches=${matchesText} />
  </section>
`

export const AppList = () =>
  page(
    plural(cluster.apps.size, 'app'),
    cluster.apps.all(),
    html`No apps yet. The guide <i>First app</i> starts one, and so does clusterd run.`,
    [
      ['Name', name, full],
      ['Ready', a => `${a.ready}/${a.desired}`, a => (a.desired ? a.ready / a.desired : 1)],
      stateColumn('app'),
      [
        'Pods',
        a => html`
          <span class="squares">
            ${cluster.pods
              .of(`app/${a.namespace}/${a.name}`)
              .slice(0, 24)
              .map(p => html`<${PodSquare} key=${p.uid} pod=${p} />`)}
          </span>
        `,
      ],
      ['Image', a => html`<code>${shortImage(a.image)}</code>`, a => a.image],
      age,
    ],
    a => `/apps/${a.namespace}/${a.name}`,
  )

export const JobList = () =>
  page(
    plural(cluster.jobs.size, 'job'),
    cluster.jobs.all(),
    'No jobs yet.',
    [
      ['Name', name, full],
      stateColumn('job', () => 'idle'),
      [
        'Last run',
        j =>
          j.last
            ? html`
              <span class=${j.last.phase === 'failed' ? 'bad' : 'soft'}>${j.last.phase}</span>${' '}
              <${Age} at=${j.last.started_at} />
            `
            : 'never',
        j => j.last?.started_at ?? '',
      ],
      ['Schedule', j => html`<code>${j.schedule}</code>`, j => j.schedule ?? ''],
      ['Next run', j => (j.next ? new Date(j.next).toLocaleString() : ''), j => j.next ?? ''],
      age,
    ],
    j => `/jobs/${j.namespace}/${j.name}`,
  )

const used = (node, key) => cluster.pods.liveOn(node.name).reduce((sum, p) => sum + p[key], 0)

const requested = (node, key) => Math.round((100 * used(node, key)) / node[key]) || 0

const devices = node =>
  Object.entries(node.devices ?? {})
    .map(([kind, total]) => {
      const live = cluster.pods.liveOn(node.name)
      return `${live.reduce((n, p) => n + (p.devices?.[kind] ?? 0), 0)} of ${total} ${kind}`
    })
    .join(', ')

const count = (title, key) => [title, p => p[key], p => p[key]]

const PoolList = () =>
  page(
    plural(cluster.nodepools.size, 'node pool'),
    cluster.nodepools.all(),
    '',
    [
      ['Name', name, full],
      stateColumn('nodepool'),
      count('Ready', 'ready'),
      count('Needed', 'needed'),
      count('Removable', 'removable'),
      count('Maximum', 'max_nodes'),
      age,
    ],
    () => '/nodes',
  )

export const NodeList = () => html`<${Nodes} />${cluster.nodepools.size > 0 && html`<${PoolList} />`}`

function Nodes() {
  const machines = useMachines(cluster.nodes.size > 0)
  const hasDevices = cluster.nodes.all().some(n => n.devices)

  const usageColumn = (title, resource) => [
    title,
    n => html`<${Used} usage=${machines.get(n.name)} resource=${resource} />`,
    n => machines.get(n.name)?.used[resource] / machines.get(n.name)?.total[resource] || 0,
  ]

  return page(
    plural(cluster.nodes.size, 'node'),
    cluster.nodes.all(),
    'Your permissions do not include nodes.',
    [
      ['Name', name, full],
      [
        'State',
        n => html`
          ${
            findState('node', n)
              ? html`<${State} kind="node" object=${n} />`
              : html`<span class=${n.verdict === 'ready' ? 'soft' : 'wait'}>${words(n.verdict)}</span>`
          }
          ${
            n.drain
              ? html` <span class="wait">${words(n.drain.phase)}</span>`
              : n.cordoned && html` <span class="wait">cordoned</span>`
          }
        `,
        n => n.verdict,
      ],
      ['Pods', n => cluster.pods.liveOn(n.name).length, n => cluster.pods.liveOn(n.name).length],
      usageColumn('CPU', 'cpu_millicores'),
      usageColumn('Memory', 'memory'),
      usageColumn('Disk', 'disk'),
      ['CPU requested', n => `${requested(n, 'cpu')}%`, n => requested(n, 'cpu')],
      ['Memory requested', n => `${requested(n, 'memory')}%`, n => requested(n, 'memory')],
      ...(hasDevices ? [['Devices requested', devices, devices]] : []),
      ['Zone', n => n.labels?.zone, n => n.labels?.zone ?? ''],
      age,
    ],
    n => `/nodes/${n.name}`,
  )
}

const ports = s =>
  Object.values(s.ports ?? {})
    .map(p => p.port + (p.node_port ? `:${p.node_port}` : ''))
    .concat(s.all_ports ? ['all'] : [])
    .join(', ')

export const ServiceList = () =>
  page(
    plural(cluster.services.size, 'service'),
    cluster.services.all(),
    'No services yet.',
    [
      ['Name', name, full],
      ['App', linkApps, s => s.apps?.join() ?? ''],
      ['Ready pods', readyPods, s => s.endpoints],
      ['Address', s => html`<code>${s.resolves_to?.join(', ') ?? s.ip}</code>`],
      ['Ports', ports],
      age,
    ],
    s => `/services/${s.namespace}/${s.name}`,
  )

export const RouteList = () =>
  page(
    plural(cluster.routes.size, 'route'),
    cluster.routes.all(),
    'No routes yet.',
    [
      ['Name', name, full],
      ['Hosts', r => r.hosts.join(', '), r => r.hosts[0]],
      stateColumn('route'),
      ['Services', r => r.services.join(', ')],
      [
        'Certificate expires',
        r => r.certificate && new Date(r.certificate.not_after).toLocaleDateString(),
        r => r.certificate?.not_after ?? '',
      ],
      age,
    ],
    r => `/routes/${r.namespace}/${r.name}`,
  )

export const VolumeList = () =>
  page(
    plural(cluster.volumes.size, 'volume'),
    cluster.volumes.all(),
    'No volumes yet.',
    [
      ['Name', name, full],
      stateColumn('volume', v => v.phase),
      ['Size', v => bytes(v.size), v => v.size],
      ['Node', v => v.node && html`<a href=${`/nodes/${v.node}`}>${v.node}</a>`, v => v.node ?? ''],
      [
        'Last backup',
        v => v.has_backup && (v.backed_up_at ? html`<${Age} at=${v.backed_up_at} />` : 'none yet'),
        v => -Date.parse(v.backed_up_at) || 0,
      ],
      ['Used by', v => v.used_by?.join(', ')],
      age,
    ],
    v => `/volumes/${v.namespace}/${v.name}`,
  )

const imageScope = i => (i.shared ? 'all' : i.namespace)

export const ImageList = () =>
  page(
    plural(cluster.images.size, 'loaded image'),
    cluster.images.all(),
    'No loaded images yet. Load one with clusterd image load.',
    [
      ['Image', i => i.image, i => i.image],
      ['Namespace', imageScope, imageScope],
      ['Tags', i => i.tags?.join(', ')],
      ['Digest', i => html`<code>${i.digest}</code>`],
      ['State', i => html`<span class=${i.state === 'lost' ? 'bad' : 'soft'}>${words(i.state)}</span>`, i => i.state],
      ['Size', i => bytes(i.size), i => i.size],
      ['Nodes', i => i.nodes?.join(', ')],
      ['Used by', i => i.used_by?.join(', ')],
      ['Loaded', i => html`<${Age} at=${i.loaded_at} />`, i => -Date.parse(i.loaded_at)],
    ],
  )
