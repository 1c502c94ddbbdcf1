import { html } from '../vendor/preact.js'
import { can, cluster, compareObjects } from '../lib/cluster.js'
import { bytes, cores, plural, words } from '../lib/format.js'
import { Rows, useLimit } from '../lib/list.js'
import { Notice, useLoad } from '../lib/load.js'
import { moment } from '../lib/plot.js'
import { objectPath } from '../lib/session.js'
import { Badge, compareStates, findState, hasExpired } from '../lib/state.js'
import { Age } from '../lib/time.js'
import { ObjectLink, Panel } from '../lib/ui.js'
import { JobActions, PodActions, Shell } from './actions.js'
import { Pods } from './app.js'
import { describeDevices, describeSize, linkOf, nameColumn, renderFullness, stateColumn, sumPods } from './lists.js'
import { LogLink, LogPreview, Logs } from './logs.js'
import { DiskParts, Used, useMachines } from './machine.js'
import { Declared, Events, ObjectPage, Requests } from './object.js'
import { Plots } from './plots.js'
import { PastProblems } from './problems.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { Column } from '../lib/list.js' */
/** @import { Tab, View } from './object.js' */

/**
 * definePage returns the page of a kind. now draws its first tab.
 * @param {string} kind
 * @param {(view: View) => unknown} now
 * @param {{ hasLogs?: boolean, describe?: (object: Row) => string, actions?: (view: View) => unknown }} [parts]
 */
function definePage(kind, now, { hasLogs, ...parts } = {}) {
  const tabs = [['', 'Now', now], ...(hasLogs ? [['logs', 'Logs', Logs, 'l']] : [])]
  return (/** @type {object} */ props) => html`<${ObjectPage} kind=${kind} ...${props} tabs=${tabs} ...${parts} />`
}

export const Node = definePage('node', NodeNow, { describe: describeNode })
export const Job = definePage('job', JobNow, { hasLogs: true, actions: JobActions })
export const Service = definePage('service', ServiceNow)
export const Route = definePage('route', RouteNow, { hasLogs: true })
export const Volume = definePage('volume', VolumeNow, { describe: ({ status }) => status.message || status.phase })
export const Pod = definePage('pod', PodNow, { hasLogs: true, actions: PodActions })

/** @param {Row} node */
function describeNode({ spec, status: { health = {}, drain } }) {
  if (health.verdict !== 'ready') return [words(health.verdict), health.message].filter(Boolean).join(': ')
  if (drain) return describeDrain(drain)

  return spec.cordoned ? 'ready, but cordoned: it gets no new pods' : 'ready'
}

/** @param {Row} drain */
function describeDrain({ phase, remaining, stops_at, blocked_by, waiting_for = [] }) {
  if (phase === 'drained') return 'drained: it gets no new pods'
  if (phase === 'blocked') return `its drain is blocked: ${blocked_by}`

  const left = `${plural(remaining, 'pod')} left, with the deadline ${moment(Date.parse(stops_at))}`

  return `draining: ${[left, ...waiting_for].join('; ')}`
}

/** @param {Row} [runtime] */
function describeRuntime({ name = 'builtin', version } = {}) {
  return version ? `${name} (${version})` : name
}

/**
 * listAppsOn returns the apps that have pods or mounted volumes on a node, or wait for it.
 * @param {string} node
 */
function listAppsOn(node) {
  const apps = new Map()

  /**
   * @param {string} namespace
   * @param {string} name
   */
  const add = (namespace, name) => {
    const key = `${namespace}/${name}`
    if (!apps.has(key)) apps.set(key, { namespace, name, pods: 0, volumes: new Set() })

    return apps.get(key)
  }

  for (const p of cluster.pods.liveOn(node)) {
    if (p.app) add(p.namespace, p.app).pods++
  }

  for (const { object, waits_for } of cluster.states.values()) {
    if (object.kind === 'App' && waits_for?.includes(node)) add(object.namespace, object.name)
  }

  /** @type {Map<string, string[]>} */
  const mounted = new Map() // namespace/pod → its volumes on the node

  for (const v of cluster.volumes.values()) {
    if (v.node !== node) continue

    for (const pod of v.used_by ?? []) {
      const key = `${v.namespace}/${pod}`
      mounted.set(key, [...(mounted.get(key) ?? []), v.name])
    }
  }

  for (const p of mounted.size ? cluster.pods.values() : []) {
    if (p.app) mounted.get(`${p.namespace}/${p.name}`)?.forEach(name => add(p.namespace, p.app).volumes.add(name))
  }

  return [...apps.values()]
}

const firstApps = 10 // about as high as the panel beside them

/** @param {{ node: Row }} props */
function AppsOnNode({ node }) {
  const rows = listAppsOn(node.name).map(app => ({ ...cluster.apps.find(app.namespace, app.name), ...app }))
  const load = cluster.pods.load(rows)
  const [shown, more] = useLimit(rows.sort(compareObjects).sort(compareStates('app')), firstApps)
  const isFailing = findState('node', node).state === 'failing'

  /** @param {Row} app */
  const describeShare = ({ pods, volumes }) =>
    [pods && plural(pods, 'pod'), volumes.size && plural(volumes.size, 'volume')].filter(Boolean).join(', ')

  // The states cover only apps that the user may read.
  const columns = [nameColumn, ['Here', describeShare], ...(can('read apps') ? [stateColumn('app')] : [])]

  return html`
    <${Panel} title=${isFailing ? 'Affected apps' : 'Apps'} more=${load.value?.length}>
      <${Notice} load=${load} what="the pods of apps" empty=${!rows.length && 'No app has a pod here.'} />
      <${Rows} rows=${shown} columns=${columns} link=${linkOf('app')} />
      ${more}
    </${Panel}>
  `
}

/** @param {View} view */
function NodeNow({ name, path, object, row: node }) {
  const events = useLoad(`/v1/namespaces/default/events/node-${name}`, { keys: [node] })
  const { machines, load: measured } = useMachines(name)
  const usage = machines.get(name)
  if (!node) return null // the feed has it in a moment

  const [cpu, memory] = ['cpu', 'memory'].map(resource => sumPods(node, pod => pod[resource]))
  const lacks = Object.entries(object.status.lacks ?? {})
  const hasEvents = events.status !== 'gone' // the first event creates that object

  return html`
    <${Plots} path=${path} machine=${usage?.total ?? {}} />
    <${PastProblems} kinds=${['Node', 'Server']} name=${name} />
    <div class="grid two">
      <${AppsOnNode} node=${node} />
      <${Panel} title="Machine">
        <${Notice} load=${measured} what="its usage" />
        <dl class="facts">
          <dt>CPU</dt>
          <dd><${Used} usage=${usage} resource="cpu_millicores" /></dd>
          <dt>Memory</dt>
          <dd><${Used} usage=${usage} resource="memory" /></dd>
          <dt>Disk</dt>
          <dd><${Used} usage=${usage} resource="disk" /><${DiskParts} usage=${usage} /></dd>
          <dt>Requested</dt>
          <dd>
            ${
              cpu === undefined || memory === undefined
                ? 'unknown'
                : `${cores(cpu)} of ${cores(node.cpu)} CPU, ${bytes(memory)} of ${bytes(node.memory)} memory`
            }
          </dd>
          ${node.devices && html`<dt>Devices</dt><dd>${describeDevices(node)} requested</dd>`}
          ${object.status.device_failure && html`<dt>Device failure</dt><dd>${object.status.device_failure}</dd>`}
          <dt>Address</dt>
          <dd>${node.address}</dd>
          <dt>Version</dt>
          <dd>${node.version}</dd>
          <dt>System</dt>
          <dd>${object.status.os} ${object.status.arch}</dd>
          <dt>Runtime</dt>
          <dd>${describeRuntime(object.status.runtime)}</dd>
          ${
            lacks.length > 0 &&
            html`
              <dt>Lacks</dt>
              <dd>${lacks.map(([capability, why]) => html`<div key=${capability}>${capability}: ${why}</div>`)}</dd>
            `
          }
          <dt>Labels</dt>
          <dd>
            ${
              Object.entries(node.labels ?? {})
                .map(([k, v]) => `${k}=${v}`)
                .join(', ') || 'none'
            }
          </dd>
        </dl>
      </${Panel}>
    </div>
    <${Pods} pods=${cluster.pods.of(`node/${name}`).filter(pod => !pod.hasEnded)} node=${name} />
    ${hasEvents && html`<${Notice} load=${events} what="its events" />`}
    <${Events} events=${events.value?.spec?.entries} />
  `
}

/** @param {View} view */
function JobNow(view) {
  const { namespace, name, object: job, why } = view
  const runs = job.status.runs ?? []

  /** @type {Column[]} */
  const columns = [
    ['Name', run => run.name],
    [
      'Result',
      run =>
        html`<span class=${run.phase === 'failed' && 'bad'}>${run.phase}${run.message && `: ${run.message}`}</span>`,
    ],
    ['Age', run => html`<${Age} at=${run.started_at ?? run.scheduled_for} />`],
    ['Log', run => run.started_at && html`<${LogLink} ...${view} params=${{ run: run.name }}>Log</${LogLink}>`],
  ]

  return html`
    <div class="grid two">
      <${Panel} title="Runs" more=${job.spec.schedule && html`<code>${job.spec.schedule}</code>`}>
        <${Rows} rows=${runs} columns=${columns} />
        ${!runs.length && html`<p class="rest">It has not run yet.</p>`}
      </${Panel}>
      <${Declared} object=${job} />
    </div>
    <${Pods} pods=${cluster.pods.of(`job/${namespace}/${name}`)} namespace=${namespace} />
    <${LogPreview} ...${view} />
    <${Events} events=${why?.events} logOf=${view} />
  `
}

/** @param {View} view */
function ServiceNow({ namespace, name, object: service, row }) {
  /** @type {string[]} */
  const apps = service.spec.app ? [service.spec.app] : (service.spec.apps ?? [])
  const pods = apps.flatMap(app => cluster.pods.of(`app/${namespace}/${app}`))
  const address = service.effective?.ip ?? service.spec.resolves_to?.join(', ')

  return html`
    <div class="grid two">
      <${Panel} title="Address">
        <dl class="facts">
          ${apps.map(
            app => html`
              <dt key=${app}>App</dt>
              <dd><a href=${`/apps/${namespace}/${app}`}>${app}</a></dd>
            `,
          )}
          <dt>Address</dt>
          <dd>${address ? html`<code>${address}</code>` : 'those of its pods'}</dd>
          <dt>Name</dt>
          <dd><code>${name}.${namespace}</code></dd>
          ${
            row?.external &&
            html`
              <dt>External</dt>
              <dd><code>${row.external.ip} ${row.external.ipv6}</code> on ${row.external.node || 'no node'}</dd>
            `
          }
          ${Object.entries(service.effective?.ports ?? {}).map(
            ([key, p]) => html`
              <dt key=${key}>${key}</dt>
              <dd>${p.port}${p.node_port && `, on every node ${p.node_port}`}</dd>
            `,
          )}
          ${
            service.effective?.all_ports &&
            html`
              <dt>Other ports</dt>
              <dd>all, to the same port of a pod</dd>
            `
          }
        </dl>
      </${Panel}>
      <${Declared} object=${service} />
    </div>
    ${apps.length > 0 && html`<${Pods} pods=${pods} namespace=${namespace} title="Pods behind it" />`}
  `
}

/** @type {Record<string, string>} */
const issuers = { acme: 'ACME', cluster: "the cluster's authority", secret: 'a secret' }

/** @param {Row} certificate */
function describeCertificate({ issuer, not_after, missing, temporary }) {
  if (temporary) return 'a temporary one, which browsers do not trust'

  const end = new Date(not_after)
  const validity = hasExpired({ not_after }) ? 'expired on' : 'valid until'
  const without = missing ? `, without ${missing.join(', ')}` : ''

  return `from ${issuers[issuer]}, ${validity} ${end.toLocaleDateString()}${without}`
}

/**
 * listAppsBehind returns the apps of a route's services, as far as the user may read them.
 * @param {Row} [route]
 */
function listAppsBehind(route) {
  /** @type {string[]} */
  const services = route?.services ?? []
  const names = services.flatMap(service => cluster.services.find(route?.namespace, service)?.apps ?? [])

  return [...new Set(names)].map(name => cluster.apps.find(route?.namespace, name)).filter(app => app !== undefined)
}

/** @param {View} view */
function RouteNow(view) {
  const { namespace, name, path, object: route, row, why } = view
  const rows = listAppsBehind(row)
  const keys = [rows.map(app => [app.uid, app.rollout.number, app.rollout.phase]).join()]

  // The plots mark earlier rollouts, too, which the summaries lack.
  const load = useLoad(rows.length > 0 && rows.map(app => objectPath('apps', namespace, app.name)), {
    keys,
    interval: 60e3,
  })
  const apps = load.value ?? []
  const certificate = route.status?.certificate
  const scheme = route.effective.http === 'only' ? 'http' : 'https'

  const host = (/** @type {string} */ h) =>
    h.startsWith('*') ? h : html`<a href=${`${scheme}://${h}/`} target="_blank" rel="noreferrer">${h}</a>`

  /** @param {Row} [service] */
  const renderService = service => service && html`<${Badge} kind="service" row=${service} />`

  return html`
    <${Requests} ...${view} />
    <${Plots} path=${path} apps=${apps} isRouted />
    <${PastProblems} kinds=${['Route']} namespace=${namespace} name=${name} />
    <div class="grid two">
      <${Panel} title="Route">
        <dl class="facts">
          <dt>Hosts</dt>
          <dd>${route.spec.hosts.map((/** @type {string} */ h) => html`<div key=${h}>${host(h)}</div>`)}</dd>
          <dt>Certificate</dt>
          <dd>${certificate ? describeCertificate(certificate) : 'none'}</dd>
          <dt>Services</dt>
          <dd>
            ${row?.services?.map(
              (/** @type {string} */ s) => html`
                <div key=${s}>
                  <${ObjectLink} kind="Service" namespace=${namespace} name=${s} />${' '}
                  ${renderService(cluster.services.find(namespace, s))}
                </div>
              `,
            )}
          </dd>
        </dl>
      </${Panel}>
      <${Declared} object=${route} />
    </div>
    <${Events} events=${why?.events} logOf=${view} />
  `
}

/** @param {{ at?: string, otherwise?: string }} props */
const Ago = ({ at, otherwise }) => (at ? html`<${Age} at=${at} /> ago` : otherwise)

/** @param {Row} backup */
function describeBackup({ suspect, unrelated }) {
  if (suspect) return 'suspect: restored only by its ID'

  return unrelated ? 'of another volume with this name' : ''
}

/**
 * Backups lists the backups of a volume, newest first.
 * @param {{ namespace: string, name: string, backups: Row[] }} props
 */
const Backups = ({ namespace, name, backups }) => html`
  <${Panel} title="Backups" more=${html`<code>clusterd volume backups ${name} -n ${namespace}</code>`}>
    ${
      backups.length > 0
        ? html`
            <div class="scroll">
              <table>
                <thead><tr><th>ID</th><th>Time</th><th>Age</th><th>Used</th><th>Note</th></tr></thead>
                <tbody>
                  ${backups.map(
                    b => html`
                      <tr key=${b.id}>
                        <td><code>${b.id}</code></td>
                        <td>${new Date(b.time).toLocaleString()}</td>
                        <td><${Age} at=${b.time} /></td>
                        <td>${bytes(b.used_bytes ?? 0)}</td>
                        <td class=${b.suspect ? 'bad' : 'soft'}>${describeBackup(b)}</td>
                      </tr>
                    `,
                  )}
                </tbody>
              </table>
            </div>
          `
        : html`<p class="rest">No backup yet.</p>`
    }
  </${Panel}>
`

/** @param {Row} replaced */
const renderReplaced = ({ size, node, at }) => html`${size} on ${node}, <${Ago} at=${at} />`

/** @param {View} view */
function VolumeNow({ namespace, name, object: volume, row }) {
  const st = volume.status
  /** @type {string[] | undefined} */
  const nodes = st.node ? [st.node] : st.driver?.attachments?.map((/** @type {Row} */ a) => a.node)
  const backups = st.backup?.kept ?? []
  const hasBackups = row?.has_backup || backups.length > 0
  const linkPod = (/** @type {string} */ pod) => html`<a key=${pod} href=${`/pods/${namespace}/${pod}`}>${pod}</a> `

  return html`
    <div class="grid two">
      <${Panel} title="Data">
        <dl class="facts">
          <dt>Size</dt>
          <dd>${row && describeSize(row)}</dd>
          <dt>Full</dt>
          <dd>${row && renderFullness(row)}</dd>
          <dt>Driver</dt>
          <dd>${volume.spec.driver?.name ?? 'local disk'}</dd>
          <dt>Node</dt>
          <dd>${nodes?.map(n => html`<a key=${n} href=${`/nodes/${n}`}>${n}</a> `) ?? 'none yet'}</dd>
          <dt>Writers</dt>
          <dd>${volume.effective?.writers ?? 'pod'}</dd>
          <dt>Used by</dt>
          <dd>${st.used_by?.map(linkPod) ?? 'no pod'}</dd>
          ${st.replaced?.id && html`<dt>Replaced data</dt><dd>${renderReplaced(st.replaced)}</dd>`}
          <dt>Last good backup</dt>
          <dd><${Ago} at=${st.backup?.last_good?.time} otherwise=${row?.has_backup ? 'none yet' : 'no backups'} /></dd>
          <dt>Restore test passed</dt>
          <dd><${Ago} at=${st.restore_test?.passed_at} otherwise="never" /></dd>
        </dl>
      </${Panel}>
      <${Declared} object=${volume} />
    </div>
    ${hasBackups && html`<${Backups} namespace=${namespace} name=${name} backups=${backups} />`}
  `
}

/** @param {View} view */
function PodNow(view) {
  const { namespace, name, object: pod, why } = view
  const { app, job } = pod.spec
  const owner = (app || job) && { kind: app ? 'App' : 'Job', namespace, name: app || job }

  return html`
    <${Panel} title="Pod">
      <dl class="facts">
        ${owner && html`<dt>${owner.kind}</dt><dd><${ObjectLink} ...${owner} /></dd>`}
        <dt>Node</dt>
        <dd>${pod.spec.node ? html`<a href=${`/nodes/${pod.spec.node}`}>${pod.spec.node}</a>` : 'none yet'}</dd>
        <dt>Address</dt>
        <dd>${pod.status.ip || 'none yet'}</dd>
      </dl>
      <div class="scroll">
        <table>
          <thead><tr><th>Container</th><th>State</th><th>Restarts</th><th>Last exit</th><th>Open</th></tr></thead>
          <tbody>
            ${Object.entries(pod.status.containers ?? {}).map(
              ([c, s]) => html`
                <tr key=${c}>
                  <td>${c}</td>
                  <td class=${s.ready ? 'soft' : 'wait'}>${words(s.reason || s.state)}</td>
                  <td>${s.restarts}</td>
                  <td>
                    ${
                      s.last &&
                      html`
                        ${s.last.oom ? 'out of memory' : `exit code ${s.last.code}`}, <${Age} at=${s.last.at} /> ago
                      `
                    }
                  </td>
                  <td>
                    ${
                      (s.state !== 'waiting' || s.last) &&
                      html`<${LogLink} ...${view} params=${{ container: c }}>Log</${LogLink}> `
                    }
                    ${s.state === 'running' && html`<${Shell} namespace=${namespace} name=${name} container=${c} />`}
                  </td>
                </tr>
              `,
            )}
          </tbody>
        </table>
      </div>
    </${Panel}>
    <${LogPreview} ...${view} />
    <${Events} events=${why?.events} logOf=${view} />
  `
}
