import { html, useEffect, useRef, useState } from '../vendor/preact.js'
import { cluster, describeLastWrite, findState } from '../lib/cluster.js'
import { bytes, cores, plural, shortImage, toSentence, words } from '../lib/format.js'
import { NodeMap } from '../lib/map.js'
import { get, objectPath } from '../lib/session.js'
import {
  Age,
  Choice,
  Meter,
  ObjectLink,
  Origin,
  Panel,
  PodSquare,
  go,
  linkTo,
  param,
  setParam,
  useLoaded,
  usePolled,
} from '../lib/ui.js'
import { PastProblems } from './problems.js'

// countObjects returns how many objects of a kind have a problem. One object can have several.
const countObjects = (problems, kind) =>
  new Set(problems.filter(p => p.object.kind === kind).map(p => `${p.namespace}/${p.name}`)).size

function describeProblems(problems) {
  if (!cluster.synced.value) return 'Reading the cluster…'
  if (!problems.length && cluster.states.size) return 'Nothing needs attention.' // some pods are starting
  if (!problems.length) return cluster.apps.size || cluster.jobs.size ? 'Everything is healthy.' : 'No apps yet.'

  const kinds = [...new Set(problems.map(p => p.object.kind))].sort()
  const counts = kinds.map(kind => [countObjects(problems, kind), kind.toLowerCase()])
  const parts = counts.map(([n, kind]) => plural(n, kind))
  const isOne = counts.length === 1 && counts[0][0] === 1
  const list = parts.length > 1 ? `${parts.slice(0, -1).join(', ')} and ${parts.at(-1)}` : parts[0]

  return `${list} ${isOne ? 'needs' : 'need'} attention.`
}

export function Overview() {
  const problems = cluster.problems.all()
  const apps = cluster.apps.all()
  const rolling = apps.filter(a => a.rollout.phase === 'in_progress')
  const healthy = apps.filter(a => !findState('app', a)).length
  const nodesInUse = new Set()
  let running = 0

  for (const p of cluster.pods.values()) {
    if (p.state !== 'ready') continue

    running++
    nodesInUse.add(p.node)
  }

  return html`
    <h1>${describeProblems(problems)}</h1>
    <p class="lead">
      <b>${healthy.toLocaleString('en')}</b> of ${plural(apps.length, 'app')}${' '}
      ${apps.length === 1 ? 'is' : 'are'} healthy.<b> ${running.toLocaleString('en')}</b>${' '}
      ${running === 1 ? 'pod is' : 'pods are'} ready
      ${running ? ` on ${plural(nodesInUse.size, 'node')}` : ''}.
      <${LastSnapshot} />
    </p>
    <div class="grid top">
      ${cluster.nodes.size || !cluster.synced.value ? html`<${Nodes} />` : html`<${Apps} apps=${apps} />`}
      <${Problems} problems=${problems} />
    </div>
    ${rolling.length > 0 && html`<${Rollouts} apps=${rolling} />`}
    <${Timeline} />
    <${PastProblems} />
  `
}

// LastSnapshot shows the age of the newest scheduled snapshot, and of the newest in the repository.
function LastSnapshot() {
  const findNewest = field => {
    const times = cluster.servers.all().map(server => server.snapshots[field] ?? '')
    return times.sort().at(-1)
  }

  const saved = findNewest('saved_at')
  const uploaded = findNewest('uploaded_at')
  if (!saved) return null

  const copy = uploaded ? html`the last uploaded one <${Age} at=${uploaded} />` : 'and only on the servers'

  return html`<span> The last snapshot is <${Age} at=${saved} /> old, ${copy}.</span>`
}

const modes = [
  ['state', 'State'],
  ['cpu', 'CPU'],
  ['memory', 'Memory'],
  ['revision', 'Revision'],
]

function Nodes() {
  const canvas = useRef()
  const map = useRef()
  const [tip, setTip] = useState(null)
  const mode = param('map') || 'state'

  useEffect(() => {
    const view = new NodeMap(canvas.current)
    map.current = view

    const redraw = () => view.update(true)
    const resized = new ResizeObserver(redraw)
    const dark = matchMedia('(prefers-color-scheme: dark)')
    const theme = new MutationObserver(redraw)

    resized.observe(canvas.current)
    dark.addEventListener('change', redraw)
    theme.observe(document.documentElement, { attributes: true })

    return () => {
      view.stop()
      resized.disconnect()
      dark.removeEventListener('change', redraw)
      theme.disconnect()
    }
  }, [])

  useEffect(() => {
    map.current.mode = mode
    map.current.update(true)
  }, [mode])

  cluster.pods.subscribe()

  const nodes = cluster.nodes.all()
  useEffect(() => map.current.update(true), [nodes])
  useEffect(() => map.current.update(false))

  const select = name => {
    const cell = map.current.select(name)
    setTip(cell ? { ...cell } : null)
  }

  const move = event => {
    const box = canvas.current.getBoundingClientRect()
    select(map.current.find(event.clientX - box.x, event.clientY - box.y)?.name)
  }

  const press = event => {
    const step = { ArrowRight: 1, ArrowLeft: -1, ArrowDown: 10, ArrowUp: -10 }[event.key]
    if (step) {
      event.preventDefault()
      select(map.current.next(step))
    }

    if (event.key === 'Enter' && tip) go(`/nodes/${tip.name}`)
  }

  return html`
    <${Panel}
      title="Nodes"
      more=${html`<a href="/nodes">As a table</a>`}
      note=${html`
        <${Choice}
          label="Colour"
          options=${modes}
          value=${mode}
          onChange=${m => setParam('map', m === 'state' ? '' : m)}
        />
      `}
    >
      <div class=${`map ${nodes.length <= 5 ? 'few' : ''}`}>
        <canvas
          ref=${canvas}
          tabIndex="0"
          role="img"
          aria-label=${`Map of ${plural(nodes.length, 'node')} and their pods. The same as a table: Nodes.`}
          onMouseMove=${move}
          onMouseLeave=${() => select(null)}
          onBlur=${() => select(null)}
          onKeyDown=${press}
          onClick=${() => tip && go(`/nodes/${tip.name}`)}
        ></canvas>
        ${tip && html`<${NodeTip} cell=${tip} width=${canvas.current.clientWidth} />`}
      </div>
      <p class="legend">
        <span><i class="pod ready"></i>ready</span>
        <span><i class="pod starting"></i>starting</span>
        <span><i class="pod draining"></i>draining</span>
        <span><i class="pod failing"></i>failing</span>
        <span class="faint">Each cell is a node, each square a pod.</span>
      </p>
    </${Panel}>
  `
}

function NodeTip({ cell, width }) {
  const node = cluster.nodes.peek(cell.uid)
  if (!node) return null

  const pods = cluster.pods.liveOn(node.name)
  const sum = key => pods.reduce((n, p) => n + p[key], 0)

  return html`
    <div class="tip" style=${{ left: `${Math.min(cell.x + 30, width - 240)}px`, top: `${cell.y + 34}px` }}>
      <b>${node.name}</b> <span class="soft">${words(node.verdict)}, ${plural(pods.length, 'pod')}</span>
      <dl>
        <dt>CPU</dt>
        <dd><${Meter} value=${sum('cpu')} limit=${node.cpu} /> ${cores(sum('cpu'))} of ${cores(node.cpu)}</dd>
        <dt>Memory</dt>
        <dd>
          <${Meter} value=${sum('memory')} limit=${node.memory} /> ${bytes(sum('memory'))} of ${bytes(node.memory)}
        </dd>
      </dl>
    </div>
  `
}

// Apps is what a user sees who may not read nodes.
const Apps = ({ apps }) => html`
  <${Panel} title="Apps" more=${plural(apps.length, 'app')}>
    ${apps.slice(0, 30).map(
      a => html`
        <a class="rollout" key=${a.uid} href=${`/apps/${a.namespace}/${a.name}`}>
          <span>${a.namespace}/${a.name}</span>
          <span class="squares">
            ${cluster.pods.of(`app/${a.namespace}/${a.name}`).map(p => html`<${PodSquare} key=${p.uid} pod=${p} />`)}
          </span>
          <span class="soft">${a.reason === 'sleeping' ? 'sleeping' : `${a.ready} of ${a.desired}`}</span>
        </a>
      `,
    )}
    ${apps.length > 30 && html`<p class="rest"><a href="/apps">All ${apps.length} apps</a></p>`}
    ${!apps.length && html`<p class="rest">No apps.</p>`}
  </${Panel}>
`

const shownProblems = 8

function describeOtherProblems(count) {
  if (count > shownProblems) return html`<a href="/apps?sort=-State">${count - shownProblems} more</a>`
  if (!cluster.synced.value) return 'Reading the cluster…'

  return count ? 'No other problems.' : 'No problems.'
}

const Problems = ({ problems }) => html`
  <${Panel} title="Why" more=${problems.length || ''} class="why">
    ${problems.slice(0, shownProblems).map(p => html`<${Problem} key=${p.uid} problem=${p} />`)}
    <p class="rest">${describeOtherProblems(problems.length)}</p>
    ${cluster.notes
      .all()
      .slice(0, shownProblems)
      .map(n => html`<p class="rest" key=${n.uid}>Note: <${ObjectLink} ...${n.object} /> ${n.message}</p>`)}
  </${Panel}>
`

const explainedKinds = { App: 'apps', Job: 'jobs', Route: 'routes' }

// Problem shows a problem. For an app, a job or a route it adds the cause, and how to fix it.
function Problem({ problem }) {
  const { kind, namespace, name } = problem.object
  const kinds = explainedKinds[kind]

  const { value: why } = useLoaded(
    async () => (kinds ? get(objectPath(kinds, namespace, name) + '/why') : null),
    [problem.uid, problem.message, problem.detail],
  )

  const causes = why?.causes?.slice(0, 1)
  const link = html`<${ObjectLink} ...${problem.object} />`

  return html`
    <article>
      <h3>
        <i class="dot"></i>
        ${kind === 'Node' ? html`<a href=${linkTo(kind, '', name)}>node ${name}</a>` : link}
        <${Age} at=${problem.since} />
      </h3>
      <p>${toSentence(`it ${problem.message}`)}</p>
      ${(causes || problem.detail) && html`<${Causes} causes=${causes} summary=${problem.detail} />`}
    </article>
  `
}

// Causes shows causes with what the node has measured, the last log lines and the way out.
export const Causes = ({ causes, summary }) =>
  causes?.length
    ? causes.map(
        (c, i) => html`
          <div class="cause" key=${i}>
            <p>${c.message}</p>
            ${c.observed?.map(line => html`<p key=${line}>${line}</p>`)}
            ${c.log?.length > 0 && html`<pre>${c.log.slice(-5).join('\n')}</pre>`}
            ${c.fix && html`<p class="fix">${c.fix}</p>`}
          </div>
        `,
      )
    : html`<p>${summary}</p>`

// Requests shows who has made the errors of an app or route, and where they occur. Each read asks all edges, so only
// a failing object has this panel.
export function Requests({ kind, namespace, name }) {
  const isFailing = findState(kind, { namespace, name })?.state === 'failing'
  const { value } = usePolled(isFailing && objectPath(`${kind}s`, namespace, name) + '/why?requests=true', 15000)

  const isOfObject = value?.object.namespace === namespace && value.object.name === name
  if (!isFailing || !isOfObject || !value.requests) return null

  return html`
    <${Panel} title="Recent requests" class="why">
      <div class="cause">${value.requests.lines.map(line => html`<p key=${line}>${line}</p>`)}</div>
    </${Panel}>
  `
}

// listAppsOn returns the apps that have pods or mounted volumes on a node, or wait for it.
export function listAppsOn(node) {
  const apps = new Map()

  const add = (namespace, name) => {
    const key = `${namespace}/${name}`
    if (!apps.has(key)) apps.set(key, { namespace, name, pods: 0, volumes: new Set() })

    return apps.get(key)
  }

  for (const p of cluster.pods.liveOn(node)) {
    if (p.app) add(p.namespace, p.app).pods++
  }

  for (const { object, waits_for } of cluster.states.values()) {
    if (waits_for?.includes(node)) add(object.namespace, object.name)
  }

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

function describeRollout(app) {
  if (app.rollout.held_since) return 'canary waits for its promotion'

  const hasNewImage = app.previous_image && app.previous_image !== app.image
  const wave = app.rollout.wave ? `, wave ${app.rollout.wave} of ${app.rollout.waves}` : ''

  return hasNewImage ? `${shortImage(app.previous_image)} → ${shortImage(app.image)}${wave}` : app.message
}

const Rollouts = ({ apps }) => html`
  <${Panel} title="Rolling out" more=${`${apps.length} in progress`}>
    ${apps.slice(0, 20).map(
      a => html`
        <a class="rollout" key=${a.uid} href=${linkTo('App', a.namespace, a.name)}>
          <span>${a.namespace}/${a.name}<small>${describeRollout(a)}</small></span>
          <span class="squares">
            ${cluster.pods
              .of(`app/${a.namespace}/${a.name}`)
              .slice(0, 60)
              .map(p => html`<${PodSquare} key=${p.uid} pod=${p} revision=${a.rollout.revision} />`)}
          </span>
          <span class="soft">${a.updated} of ${a.desired}</span>
          <span><${Origin} origin=${a.rollout.origin} by=${a.written_by} /></span>
          <${Age} at=${a.rollout.started_at} />
        </a>
      `,
    )}
  </${Panel}>
`

const ranges = [
  ['1h', '1h'],
  ['6h', '6h'],
  ['24h', '24h'],
]

// groupByRun returns the Terraform runs and users that have made changes, each with their number and time span.
function groupByRun(changes) {
  const runs = new Map()

  for (const { at, origin, by } of changes) {
    const time = Date.parse(at)
    const key = origin?.run || origin?.workspace || by
    const name = origin?.workspace || by.replace(/^\w+:/, '')
    const run = runs.get(key) ?? { name, from: time, to: time, count: 0 }

    runs.set(key, { ...run, from: Math.min(run.from, time), to: Math.max(run.to, time), count: run.count + 1 })
  }

  return runs
}

// Timeline shows who changed what, and which nodes and rollouts had problems.
function Timeline() {
  const range = param('range') || '1h'
  const span = parseInt(range) * 3600e3
  const now = cluster.now.value
  const path = `/v1/changes?since=${range}&sessions=false&limit=500`
  const { value, error } = useLoaded(() => get(path), [range, describeLastWrite()])
  const x = time => Math.min(99, 100 * (1 - (now - time) / span))
  const inRange = time => now - time < span
  const runs = groupByRun(value?.items ?? [])

  const labels = [] // positions; runs at the same time would cover each other's name

  const reserveLabel = at => {
    const isFree = labels.every(other => Math.abs(other - at) > 12)
    if (isFree) labels.push(at)

    return isFree
  }

  const rollouts = cluster.apps
    .all()
    .filter(a => a.rollout.started_at && inRange(Date.parse(a.rollout.ended_at ?? a.rollout.started_at)))

  const nodes = cluster.nodes.all().filter(n => n.since && inRange(Date.parse(n.since)))

  return html`
    <${Panel}
      title=${`Last ${range === '1h' ? 'hour' : parseInt(range) + ' hours'}`}
      class="timeline"
      more=${html`
        <a href="/changes">All changes</a>
        <${Choice}
          label="Time"
          options=${ranges}
          value=${range}
          onChange=${r => setParam('range', r === '1h' ? '' : r)}
        />
      `}
    >
      ${error && html`<p class="rest">${error.message}</p>`}
      <${Lane} name="Changes">
        ${[...runs].map(
          ([key, r]) => html`
            <a
              class=${`span ${x(r.from) > 80 ? 'late' : ''}`}
              key=${key}
              href=${`/changes?filter=${encodeURIComponent(key.replace(/^\w+:/, ''))}`}
              title=${`${r.name}: ${plural(r.count, 'change')}`}
              style=${{
                left: `${Math.max(0, x(r.from))}%`,
                width: `${Math.max(0.6, x(r.to) - Math.max(0, x(r.from)))}%`,
              }}
            >
              ${reserveLabel(x(r.from)) && html`<span>${r.name}</span>`}
            </a>
          `,
        )}
      </${Lane}>
      <${Lane} name="Rollouts">
        ${rollouts.slice(0, 200).map(a => {
          const from = Math.max(0, x(Date.parse(a.rollout.started_at)))
          const to = a.rollout.ended_at ? x(Date.parse(a.rollout.ended_at)) : 99

          return html`
            <a
              class=${`span ${a.rollout.phase}`}
              key=${a.uid}
              href=${linkTo('App', a.namespace, a.name)}
              title=${`${a.namespace}/${a.name}: ${words(a.rollout.phase)}`}
              aria-label=${`${a.namespace}/${a.name}: ${words(a.rollout.phase)}`}
              style=${{ left: `${from}%`, width: `${Math.max(0.6, to - from)}%` }}
            ></a>
          `
        })}
      </${Lane}>
      ${
        cluster.nodes.size > 0 &&
        html`
          <${Lane} name="Nodes">
            ${nodes.slice(0, 200).map(
              n => html`
                <a
                  class=${`event ${n.verdict === 'ready' ? '' : 'bad'}`}
                  key=${n.uid}
                  href=${`/nodes/${n.name}`}
                  title=${`${n.name}: ${words(n.verdict)}`}
                  aria-label=${`${n.name}: ${words(n.verdict)}`}
                  style=${{ left: `${x(Date.parse(n.since))}%` }}
                ></a>
              `,
            )}
          </${Lane}>
        `
      }
      <div class="axis">
        ${[1, 0.75, 0.5, 0.25, 0].map(
          part => html`
            <span key=${part}>
              ${part ? `−${range === '1h' ? part * 60 + ' min' : part * parseInt(range) + ' h'}` : 'now'}
            </span>
          `,
        )}
      </div>
    </${Panel}>
  `
}

const Lane = ({ name, children }) => html`
  <div class="lane"><span class="soft">${name}</span><div>${children}</div></div>
`
