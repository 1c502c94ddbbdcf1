import { html } from '../vendor/preact.js'
import { cluster } from '../lib/cluster.js'
import { bytes, cores, plural, splitSummary, toSentence, words } from '../lib/format.js'
import { HCL, useHCL } from '../lib/hcl.js'
import { get, objectPath } from '../lib/session.js'
import {
  ActionButton,
  Age,
  Copy,
  Failure,
  ObjectLink,
  Origin,
  Panel,
  State,
  Trouble,
  runAction,
  useLoaded,
} from '../lib/ui.js'
import { Events, Pods, listContainers, shellLink } from './app.js'
import { Logs } from './logs.js'
import { DiskParts, Used, useMachines } from './machine.js'
import { Causes, Requests, listAppsOn } from './overview.js'
import { Plots } from './plots.js'
import { PastProblems } from './problems.js'

const Title = ({ namespace, name, plural: kinds, children, details, actions }) => html`
  <div class="title">
    <div>
      <nav class="crumb" aria-label="Path">
        <a href=${`/${kinds}`}>${kinds}</a> / ${namespace && html`${namespace} / `}
        <b>${name}</b>
        <${Trouble} kind=${kinds.slice(0, -1)} namespace=${namespace} name=${name} />
      </nav>
      <h1>${children}</h1>
      ${details && html`<p class="lead">${details}</p>`}
    </div>
    <div class="actions">${actions}</div>
  </div>
`

function Declared({ object }) {
  const { value, error } = useHCL([object], [object.meta.uid, object.meta.generation])

  return html`
    <${Panel} title="Declared" more=${value && html`<${Copy} text=${value[0]} />`}>
      <p class="by">
        <${Origin} origin=${object.meta.origin} by=${object.meta.written_by} />${' '}
        <${Age} at=${object.meta.written_at} /> ago
      </p>
      <${Failure} error=${error} />
      ${value && html`<${HCL} text=${value[0]} />`}
    </${Panel}>
  `
}

function describeNode(node) {
  if (node.verdict !== 'ready') return toSentence(`${words(node.verdict)}: ${node.message}`)
  if (node.drain) return toSentence(words(node.drain.phase))

  return node.cordoned ? 'Ready, but cordoned: it gets no new pods.' : 'Ready.'
}

function describeRuntime({ name = 'builtin', version } = {}) {
  return version ? `${name} (${version})` : name
}

export function Node({ name }) {
  const node = cluster.nodes.find('', name)
  const pods = cluster.pods.of(`node/${name}`)
  const apps = listAppsOn(name)
  const { value: object } = useLoaded(() => get(objectPath('nodes', '', name)), [name, node])
  const { value: events } = useLoaded(() => get(`/v1/namespaces/default/events/node-${name}`), [name, node])
  const usage = useMachines(Boolean(node), name).get(name)

  if (!node) return html`<h1>${cluster.synced.value ? `No node ${name}.` : name}</h1>`

  const live = cluster.pods.liveOn(name)
  const used = key => live.reduce((n, p) => n + p[key], 0)
  const isDown = node.verdict !== 'ready'
  const lacks = Object.entries(object?.status.lacks ?? {})

  return html`
    <${Title} name=${name} plural="nodes">${describeNode(node)}</${Title}>
    <p class="lead">
      ${isDown && html`For <${Age} at=${node.since} />. `}
      It has ${plural(live.length, 'pod')}.
    </p>
    <${Plots} path=${objectPath('nodes', '', name)} machine=${usage?.total ?? {}} />
    <${PastProblems} kinds=${['Node', 'Server']} name=${name} />
    <div class="grid two">
      <${Panel} title=${isDown ? 'Affected apps' : 'Apps'} more=${apps.length}>
        <table>
          <tbody>
            ${apps.map(
              a => html`
                <tr key=${a.namespace + a.name}>
                  <td><${ObjectLink} kind="App" ...${a} /></td>
                  <td class="soft">
                    ${[a.pods && plural(a.pods, 'pod'), a.volumes.size && plural(a.volumes.size, 'volume')]
                      .filter(Boolean)
                      .join(', ')}
                  </td>
                  <td>
                    <${State} kind="app" object=${cluster.apps.find(a.namespace, a.name) ?? a} healthy="healthy" />
                  </td>
                </tr>
              `,
            )}
          </tbody>
        </table>
        ${!apps.length && html`<p class="rest">${isDown ? 'None: their pods run on other nodes now.' : 'None.'}</p>`}
      </${Panel}>
      <${Panel} title="Machine">
        <dl class="facts">
          <dt>CPU</dt>
          <dd><${Used} usage=${usage} resource="cpu_millicores" /></dd>
          <dt>Memory</dt>
          <dd><${Used} usage=${usage} resource="memory" /></dd>
          <dt>Disk</dt>
          <dd><${Used} usage=${usage} resource="disk" /><${DiskParts} usage=${usage} /></dd>
          <dt>Requested</dt>
          <dd>
            ${cores(used('cpu'))} of ${cores(node.cpu)} CPU, ${bytes(used('memory'))} of ${bytes(node.memory)} memory
          </dd>
          ${Object.entries(object?.status.devices ?? {}).map(
            ([kind, total]) => html`
              <dt>Devices</dt>
              <dd>${live.reduce((n, p) => n + (p.devices?.[kind] ?? 0), 0)} of ${total} ${kind} requested</dd>
            `,
          )}
          ${object?.status.device_failure && html`<dt>Device failure</dt><dd>${object.status.device_failure}</dd>`}
          <dt>Address</dt>
          <dd>${node.address}</dd>
          <dt>Version</dt>
          <dd>${node.version}</dd>
          <dt>System</dt>
          <dd>${object?.status.os} ${object?.status.arch}</dd>
          <dt>Runtime</dt>
          <dd>${object && describeRuntime(object.status.runtime)}</dd>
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
    <${Pods} pods=${pods} node=${name} />
    <${Events} events=${events?.spec?.entries} />
  `
}

export function Job({ namespace, name }) {
  const row = cluster.jobs.find(namespace, name)
  const path = objectPath('jobs', namespace, name)
  const { value: job, error } = useLoaded(() => get(path), [path, row])
  const { value: why } = useLoaded(() => get(path + '/why'), [path, row])

  if (!job) return html`<h1>${namespace}/${name}</h1><${Failure} error=${error} />`

  const run = () =>
    runAction(path, () => ({ run: 'm' + Math.random().toString(36).slice(2, 8), at: new Date().toISOString() }))

  return html`
    <${Title}
      namespace=${namespace}
      name=${name}
      plural="jobs"
      actions=${html`
        <${ActionButton} command=${`clusterd job run ${name} -n ${namespace}`} onClick=${run}>
          Run now
        </${ActionButton}>
      `}
      details=${splitSummary(why?.summary)[1]}
    >
      ${why ? splitSummary(why.summary)[0] : name}
    </${Title}>
    ${why?.causes?.length > 0 && html`<${Panel} title="Why" class="why"><${Causes} causes=${why.causes} /></${Panel}>`}
    <div class="grid two">
      <${Panel} title="Runs" more=${job.spec.schedule && html`<code>${job.spec.schedule}</code>`}>
        <table>
          <tbody>
            ${(job.status.runs ?? []).map(
              r => html`
                <tr key=${r.name}>
                  <td>${r.name}</td>
                  <td class=${r.phase === 'failed' ? 'bad' : 'soft'}>${r.phase}${r.message && `: ${r.message}`}</td>
                  <td><${Age} at=${r.started_at ?? r.scheduled_for} /></td>
                </tr>
              `,
            )}
          </tbody>
        </table>
        ${!job.status.runs?.length && html`<p class="rest">It has not run yet.</p>`}
      </${Panel}>
      <${Declared} object=${job} />
    </div>
    <${Pods} pods=${cluster.pods.of(`job/${namespace}/${name}`)} namespace=${namespace} />
    <${Logs} namespace=${namespace} job=${name} containers=${listContainers(job.spec)} />
    <${Events} events=${why?.events} />
  `
}

export function Service({ namespace, name }) {
  const row = cluster.services.find(namespace, name)
  const path = objectPath('services', namespace, name)
  const { value: service, error } = useLoaded(() => get(path), [path, row])
  const { value: why } = useLoaded(() => get(path + '/why'), [path, row])

  if (!service) return html`<h1>${namespace}/${name}</h1><${Failure} error=${error} />`

  const apps = service.spec.app ? [service.spec.app] : (service.spec.apps ?? [])
  const pods = apps.flatMap(app => cluster.pods.of(`app/${namespace}/${app}`))
  const address = service.effective?.ip ?? service.spec.resolves_to?.join(', ')

  return html`
    <${Title} namespace=${namespace} name=${name} plural="services" details=${splitSummary(why?.summary)[1]}>
      ${why ? splitSummary(why.summary)[0] : name}
    </${Title}>
    ${why?.causes?.length > 0 && html`<${Panel} title="Why" class="why"><${Causes} causes=${why.causes} /></${Panel}>`}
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

const issuers = { acme: 'ACME', cluster: "the cluster's authority", secret: 'a secret' }

function describeCertificate({ issuer, not_after, missing, temporary }) {
  if (temporary) return 'a temporary one, which browsers do not trust'

  const end = new Date(not_after)
  const validity = end < Date.now() ? 'expired on' : 'valid until'
  const without = missing ? `, without ${missing.join(', ')}` : ''

  return `from ${issuers[issuer]}, ${validity} ${end.toLocaleDateString()}${without}`
}

// useAppsBehind returns the apps of a route's services, as far as the user may read them.
function useAppsBehind(route) {
  const names = route?.services?.map(service => cluster.services.find(route.namespace, service)?.app)
  const rows = [...new Set(names)].map(name => cluster.apps.find(route.namespace, name)).filter(Boolean)

  const { value } = useLoaded(
    () => Promise.all(rows.map(app => get(objectPath('apps', app.namespace, app.name)))),
    [rows.map(app => [app.uid, app.rollout.number, app.rollout.phase]).join()],
  )

  return value ?? []
}

export function Route({ namespace, name }) {
  const row = cluster.routes.find(namespace, name)
  const path = objectPath('routes', namespace, name)
  const { value: route, error } = useLoaded(() => get(path), [path, row])
  const { value: why } = useLoaded(() => get(path + '/why'), [path, row])
  const apps = useAppsBehind(row)

  if (!route) return html`<h1>${namespace}/${name}</h1><${Failure} error=${error} />`

  const certificate = route.status?.certificate
  const scheme = route.effective.http === 'only' ? 'http' : 'https'

  const host = h =>
    h.startsWith('*') ? h : html`<a href=${`${scheme}://${h}/`} target="_blank" rel="noreferrer">${h}</a>`

  const readyPods = service => {
    if (!service) return null
    if (service.reason === 'sleeping') return html`<span class="soft">sleeping</span>`

    return html`<span class=${service.endpoints ? 'soft' : 'bad'}>${plural(service.endpoints, 'ready pod')}</span>`
  }

  return html`
    <${Title} namespace=${namespace} name=${name} plural="routes" details=${splitSummary(why?.summary)[1]}>
      ${why ? splitSummary(why.summary)[0] : name}
    </${Title}>
    ${why?.causes?.length > 0 && html`<${Panel} title="Why" class="why"><${Causes} causes=${why.causes} /></${Panel}>`}
    <${Requests} kind="route" namespace=${namespace} name=${name} />
    <${Plots} path=${path} apps=${apps} isRouted />
    <${PastProblems} kinds=${['Route']} namespace=${namespace} name=${name} />
    <div class="grid two">
      <${Panel} title="Route">
        <dl class="facts">
          <dt>Hosts</dt>
          <dd>${route.spec.hosts.map(h => html`<div key=${h}>${host(h)}</div>`)}</dd>
          <dt>Certificate</dt>
          <dd>${certificate ? describeCertificate(certificate) : 'none'}</dd>
          <dt>Services</dt>
          <dd>
            ${row?.services.map(
              s => html`
                <div key=${s}>
                  <${ObjectLink} kind="Service" namespace=${namespace} name=${s} />${' '}
                  ${readyPods(cluster.services.find(namespace, s))}
                </div>
              `,
            )}
          </dd>
          <dt>Access log</dt>
          <dd><code>clusterd logs route/${name} -n ${namespace}</code></dd>
        </dl>
      </${Panel}>
      <${Declared} object=${route} />
    </div>
    <${Events} events=${why?.events} />
  `
}

const Ago = ({ at, otherwise }) => (at ? html`<${Age} at=${at} /> ago` : otherwise)

function describeBackup({ suspect, unrelated }) {
  if (suspect) return 'suspect: restored only by its ID'

  return unrelated ? 'of another volume with this name' : ''
}

// Backups lists the backups of a volume, newest first.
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

export function Volume({ namespace, name }) {
  const row = cluster.volumes.find(namespace, name)
  const { value: volume, error } = useLoaded(() => get(objectPath('volumes', namespace, name)), [namespace, name, row])
  if (!volume) return html`<h1>${namespace}/${name}</h1><${Failure} error=${error} />`

  const st = volume.status
  const nodes = st.node ? [st.node] : st.driver?.attachments?.map(a => a.node)
  const backups = st.backup?.kept ?? []
  const hasBackups = row?.has_backup || backups.length > 0

  return html`
    <${Title} namespace=${namespace} name=${name} plural="volumes">${toSentence(st.message || st.phase)}</${Title}>
    <div class="grid two">
      <${Panel} title="Data">
        <dl class="facts">
          <dt>Size</dt>
          <dd>${row && bytes(row.size)}</dd>
          <dt>Driver</dt>
          <dd>${volume.spec.driver?.name ?? 'local disk'}</dd>
          <dt>Node</dt>
          <dd>${nodes?.map(n => html`<a key=${n} href=${`/nodes/${n}`}>${n}</a> `) ?? 'none yet'}</dd>
          <dt>Writers</dt>
          <dd>${volume.effective?.writers ?? 'pod'}</dd>
          <dt>Used by</dt>
          <dd>${st.used_by?.map(p => html`<a key=${p} href=${`/pods/${namespace}/${p}`}>${p}</a> `) ?? 'no pod'}</dd>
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

export function Pod({ namespace, name }) {
  const row = cluster.pods.find(namespace, name)
  const path = objectPath('pods', namespace, name)
  const { value: pod, error } = useLoaded(() => get(path), [path, row])
  const { value: why } = useLoaded(() => get(path + '/why'), [path, row])

  const owner = row?.app
    ? { kind: 'App', namespace, name: row.app }
    : row?.job && { kind: 'Job', namespace, name: row.job }

  if (!pod) {
    return html`
      <h1>${namespace}/${name}</h1>
      <${Failure} error=${error} />
      <${Logs} namespace=${namespace} pod=${name} />
    `
  }

  return html`
    <${Title}
      namespace=${namespace}
      name=${name}
      plural="pods"
      actions=${html`
        <a class="button" data-key="s" href=${shellLink({ namespace, name })} target="_blank">Shell<kbd>s</kbd></a>
      `}
      details=${splitSummary(why?.summary)[1]}
    >
      ${splitSummary(why?.summary ?? pod.status.phase)[0]}
    </${Title}>
    ${why?.causes?.length > 0 && html`<${Panel} title="Why" class="why"><${Causes} causes=${why.causes} /></${Panel}>`}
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
          <thead><tr><th>Container</th><th>State</th><th>Restarts</th><th>Last exit</th></tr></thead>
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
                </tr>
              `,
            )}
          </tbody>
        </table>
      </div>
    </${Panel}>
    <${Logs} namespace=${namespace} pod=${name} containers=${listContainers(pod.spec)} />
    <${Events} events=${why?.events} />
  `
}
