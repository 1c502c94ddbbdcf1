import { html, useEffect, useRef, useState } from '../vendor/preact.js'
import { can, cluster } from '../lib/cluster.js'
import { bytes, cores, isByServer, plural, shortImage, toSentence, words } from '../lib/format.js'
import { Rows, useLimit } from '../lib/list.js'
import { Notice, useLoad } from '../lib/load.js'
import { NodeMap } from '../lib/map.js'
import { objectPath } from '../lib/session.js'
import { Badge, compareStates, findState, isReady, rankState } from '../lib/state.js'
import { Age } from '../lib/time.js'
import { Choice, Meter, Origin, Panel, PodSquare, go, linkTo, param, setParam } from '../lib/ui.js'
import { listRoutesTo } from './app.js'
import { useChanges } from './changes.js'
import { Notes, StatusFinding } from './findings.js'
import { firstAppHint, linkOf, stateColumn, sumPods } from './lists.js'
import { PastProblems } from './problems.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { Column } from '../lib/list.js' */
/** @import { Load } from '../lib/load.js' */
/** @import { Cell } from '../lib/map.js' */

const problemKinds = ['apps', 'jobs', 'routes', 'volumes', 'images', 'nodes', 'servers', 'nodepools']

// loadProblems returns the problems. The servers leave out those of objects that the user may not read.
function loadProblems() {
  const load = cluster.problems.load()
  const hasAll = problemKinds.every(kind => can(`read ${kind}`))

  return hasAll ? load : { ...load, missing: 'you see only those of objects that you may read' }
}

/**
 * countObjects returns how many objects of a kind some problems and states are about. One object can have several.
 * @param {Row[]} rows
 * @param {string} kind
 */
const countObjects = (rows, kind) =>
  new Set(rows.filter(({ object }) => object.kind === kind).map(({ object }) => `${object.namespace}/${object.name}`))
    .size

/** @param {Load<Row[]>} load */
function describeProblems({ status, value: problems = [], missing }) {
  if (status === 'loading') return 'Reading the cluster…'
  if (status === 'failed') return 'The state of the cluster is unknown.'

  // A problem covers the objects that suffer from it. Of those, the apps count, because they are listed right below.
  const failing = [...cluster.states.values()].filter(({ state }) => state === 'failing')
  const rows = problems.length ? [...problems, ...failing.filter(({ object }) => object.kind === 'App')] : failing

  if (!rows.length) {
    if (missing) return 'Nothing that you may read needs attention.'
    if (cluster.states.size) return 'Nothing is failing.' // but some objects are degraded, wait or start

    return cluster.apps.size || cluster.jobs.size ? 'Everything is healthy.' : 'No apps yet.'
  }

  const kinds = [...new Set(rows.map(row => row.object.kind))].sort()
  const counts = kinds.map(kind => [countObjects(rows, kind), kind.toLowerCase()])
  const parts = counts.map(([n, kind]) => plural(n, kind))
  const isOne = counts.length === 1 && counts[0][0] === 1
  const list = parts.length > 1 ? `${parts.slice(0, -1).join(', ')} and ${parts.at(-1)}` : parts[0]

  return `${list} ${isOne ? 'needs' : 'need'} attention.`
}

const maxNodesAside = 4 // their map fits into the narrow column

export function Overview() {
  const nodes = cluster.nodes.size
  const problems = loadProblems()
  const rolling = cluster.apps.all().filter(a => a.rollout.phase === 'in_progress' && a.reason !== 'paused')

  return html`
    <h1>${describeProblems(problems)}</h1>
    <p class="lead"><${AppCount} /> <${PodCount} /> <${LastSnapshot} /></p>
    <div class="grid top">
      <div class="grid">
        <${Apps} />
        ${rolling.length > 0 && html`<${Rollouts} apps=${rolling} />`}
        ${nodes > maxNodesAside && html`<${Nodes} />`}
        <${Timeline} />
        <${PastProblems} />
      </div>
      <div class="grid">
        <${Problems} load=${problems} />
        ${nodes > 0 && nodes <= maxNodesAside && html`<${Nodes} />`}
      </div>
    </div>
  `
}

function AppCount() {
  const { status, value: apps = [] } = cluster.apps.load()
  if (status !== 'ready' || !apps.length) return null

  const count = (/** @type {string} */ state) => apps.filter(app => findState('app', app).state === state).length
  const healthy = count('healthy')
  const paused = count('paused')

  return html`<b>${healthy.toLocaleString('en')}</b> of ${plural(apps.length, 'app')}${' '}
    ${healthy === 1 ? 'is' : 'are'} healthy${paused ? `, and ${paused.toLocaleString('en')} paused` : ''}.`
}

function PodCount() {
  if (cluster.pods.load([]).status !== 'ready') return null

  const ready = [...cluster.pods.values()].filter(isReady)
  const nodes = new Set(ready.map(pod => pod.node)).size

  return html`<b>${ready.length.toLocaleString('en')}</b> ${ready.length === 1 ? 'pod is' : 'pods are'} ready
    ${nodes ? ` on ${plural(nodes, 'node')}` : ''}.`
}

// LastSnapshot shows the age of the newest scheduled snapshot, and of the newest in the repository.
function LastSnapshot() {
  const findNewest = (/** @type {string} */ field) => {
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
  const states = nodes.map(node => findState('node', node).state).join()
  useEffect(() => map.current.update(true), [nodes, states])
  useEffect(() => map.current.update(false))

  /** @param {string} [name] */
  const select = name => {
    const cell = map.current.select(name)
    setTip(cell ? { ...cell } : null)
  }

  const move = (/** @type {MouseEvent} */ event) => {
    const box = canvas.current.getBoundingClientRect()
    select(map.current.find(event.clientX - box.x, event.clientY - box.y)?.name)
  }

  const press = (/** @type {KeyboardEvent} */ event) => {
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
      more=${html`<a href="/nodes">List</a>`}
      note=${html`
        <${Choice}
          label="Colour"
          options=${modes}
          value=${mode}
          onChange=${(/** @type {string} */ m) => setParam('map', m === 'state' ? '' : m)}
        />
      `}
    >
      <${Notice} load=${cluster.pods.load([])} what="the pods" />
      <div class="map">
        <canvas
          style=${{ height: `${Math.min(340, 60 + 22 * Math.ceil(Math.sqrt(nodes.length)))}px` }}
          ref=${canvas}
          tabIndex="0"
          role="img"
          aria-label=${`Map of ${plural(nodes.length, 'node')} and their pods. The same as a table: Nodes.`}
          onMouseMove=${move}
          onMouseLeave=${() => select()}
          onBlur=${() => select()}
          onKeyDown=${press}
          onClick=${() => tip && go(`/nodes/${tip.name}`)}
        ></canvas>
        ${tip && html`<${NodeTip} cell=${tip} width=${canvas.current.clientWidth} />`}
      </div>
      <p class="legend">
        <span><i class="pod healthy"></i>healthy</span>
        <span><i class="pod progressing"></i>progressing or waiting</span>
        <span><i class="pod deleting"></i>deleting</span>
        <span><i class="pod failing"></i>failing</span>
        <span><i class="pod unknown"></i>unknown</span>
        <span class="faint">Each cell is a node, each square a pod.</span>
      </p>
    </${Panel}>
  `
}

/** @param {{ cell: Cell, width: number }} props */
function NodeTip({ cell, width }) {
  const node = cluster.nodes.peek(cell.uid)
  if (!node) return null

  const pods = sumPods(node, () => 1)
  const sum = (/** @type {string} */ key) => sumPods(node, pod => pod[key]) ?? 0

  return html`
    <div class="tip" style=${{ left: `${Math.min(cell.x + 30, width - 240)}px`, top: `${cell.y + 34}px` }}>
      <b>${node.name}</b> <${Badge} kind="node" row=${node} />
      <dl hidden=${pods === undefined}>
        <dt>Pods</dt>
        <dd>${pods}</dd>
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

const shownApps = 10

/**
 * Traffic shows the requests of an app in the last 15 minutes. Each read asks the nodes, so only few apps have it.
 * @param {{ app: Row }} props
 */
function Traffic({ app }) {
  const load = useLoad(`${objectPath('apps', app.namespace, app.name)}/series?range=900s`, { interval: 60e3 })
  if (!load.value) return html`<span class="faint" title=${load.error}>${load.error ? 'unknown' : '…'}</span>`

  /** @type {Row[]} */
  const points = (load.value.points ?? []).filter((/** @type {Row} */ point) => point.traffic)
  /** @param {(point: Row) => number} count */
  const sum = count => points.reduce((total, point) => total + (count(point) ?? 0), 0)
  const requests = sum(point => point.traffic.requests)
  const errors = sum(point => point.traffic.server_errors)
  const seconds = sum(point => point.seconds ?? parseInt(load.value.step))
  const digits = (/** @type {number} */ n) => n.toLocaleString('en', { maximumSignificantDigits: 2 })

  if (!seconds) return html`<span class="faint">not counted</span>`

  return html`
    <span title=${toSentence(load.missing ?? 'in the last 15 minutes')}>
      ${load.missing && 'at least '}${digits(requests / seconds)}/s
      ${errors > 0 && html`<small><span class="bad">${digits((100 * errors) / requests)}% 5xx</span></small>`}
    </span>
  `
}

/** @param {Row} app */
function renderURL(app) {
  const url = listRoutesTo(app).find(route => route.url)?.url
  if (!url) return null

  const text = url.replace('https://', '')

  return html`<small><a class="url" href=${url} target="_blank" rel="noreferrer">${text}</a></small>`
}

/** @type {Column[]} */
const appColumns = [
  ['Name', app => html`<a class="row" href=${linkOf('app')(app)}>${app.namespace}/${app.name}</a>${renderURL(app)}`],
  stateColumn('app'),
  ['Traffic, 15 min', app => listRoutesTo(app).length > 0 && html`<${Traffic} app=${app} />`],
  [
    'Last release',
    ({ image, rollout }) => html`
      <code>${shortImage(image)}</code>
      ${rollout.started_at && html`<small><${Age} at=${rollout.started_at} /> ago</small>`}
    `,
  ],
]

// Apps shows the apps that need the most attention, and then those with the newest releases.
function Apps() {
  const load = cluster.apps.load()

  const ranked = (load.value ?? [])
    .map(app => ({ app, rank: rankState(findState('app', app)), released: Date.parse(app.rollout.started_at) || 0 }))
    .sort((a, b) => b.rank - a.rank || b.released - a.released)

  const all = ranked.length > shownApps ? `All ${plural(ranked.length, 'app')}` : 'As a list'

  return html`
    <${Panel} title="Apps" class="apps" more=${html`<a href="/apps?sort=-State">${all}</a>`}>
      <${Notice} load=${load} what="the apps" empty=${!ranked.length && `No apps yet. ${firstAppHint}`} />
      <${Rows} rows=${ranked.slice(0, shownApps).map(({ app }) => app)} columns=${appColumns} />
    </${Panel}>
  `
}

const shownProblems = 5

/** @param {{ load: Load<Row[]> }} props */
function Problems({ load }) {
  const [problems, more] = useLimit(load.value ?? [], shownProblems)

  return html`
    <${Panel} title="Why" more=${load.value?.length || ''} class="why">
      ${problems.map(problem => html`<${Problem} key=${problem.uid} problem=${problem} />`)}
      ${more}
      <${Notice} load=${load} what="the problems" empty=${!problems.length && 'No problems.'} />
      <${Notes} notes=${cluster.notes.all()} />
    </${Panel}>
  `
}

/** @param {{ problem: Row }} props */
function Problem({ problem }) {
  const { kind, namespace, name } = problem.object
  const page = linkTo(kind, namespace, name)
  const title = `${kind.toLowerCase()} ${namespace ? `${namespace}/` : ''}${name}`

  return html`
    <article>
      <h3>
        <i class="dot"></i>
        ${page ? html`<a href=${page}>${title}</a>` : title}
        <${Age} at=${problem.since} />
      </h3>
      <${StatusFinding} finding=${problem} />
    </article>
  `
}

/** @param {Row} app */
function describeRollout(app) {
  if (app.rollout.held_since) return 'its canary waits'

  const hasNewImage = app.previous_image && app.previous_image !== app.image
  const wave = app.rollout.wave ? `, wave ${app.rollout.wave} of ${app.rollout.waves}` : ''

  return hasNewImage ? `${shortImage(app.previous_image)} → ${shortImage(app.image)}${wave}` : app.message
}

/** @param {{ apps: Row[] }} props */
const Rollouts = ({ apps }) => html`
  <${Panel} title="Rolling out" more=${`${apps.length > 20 ? '20 of ' : ''}${apps.length} in progress`}>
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
          <span><${Origin} origin=${a.rollout.origin} by=${a.rollout.origin && a.written_by} /></span>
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

/**
 * groupByRun returns the Terraform runs and users that have made changes, each with their number and time span.
 * @param {Row[]} changes
 */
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
  const load = useChanges(`since=${range}&sessions=false`, { interval: 10e3 })
  const x = (/** @type {number} */ time) => Math.min(99, 100 * (1 - (now - time) / span))
  const inRange = (/** @type {number} */ time) => now - time < span

  // The lane of rollouts has the rollbacks. Here they would hide the user who has aborted a release.
  const runs = groupByRun((load.value ?? []).filter(({ verb, by }) => verb !== 'rollback' || !isByServer(by)))

  /** @type {number[]} */
  const labels = [] // positions; runs at the same time would cover each other's name

  const reserveLabel = (/** @type {number} */ at) => {
    const isFree = labels.every(other => Math.abs(other - at) > 12)
    if (isFree) labels.push(at)

    return isFree
  }

  const rollouts = cluster.apps
    .all()
    .filter(a => a.rollout.started_at && inRange(Date.parse(a.rollout.ended_at ?? a.rollout.started_at)))
    .sort(compareStates('app')) // the lane has only the first ones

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
          onChange=${(/** @type {string} */ r) => setParam('range', r === '1h' ? '' : r)}
        />
      `}
    >
      ${load.status !== 'loading' && html`<${Notice} load=${load} what="the changes" />`}
      <${Lane} name="Changes">
        ${[...runs].map(([key, r]) => {
          const from = Math.max(0, x(r.from))
          const to = x(r.to)

          return html`
            <a
              class=${`span ${placeLabel(from, to)}`}
              key=${key}
              href=${`/changes?filter=${encodeURIComponent(key.replace(/^\w+:/, ''))}`}
              title=${`${r.name}: ${plural(r.count, 'change')}`}
              style=${{ left: `${from}%`, width: `${Math.max(0.6, to - from)}%` }}
            >
              ${reserveLabel(from) && html`<span>${r.name}</span>`}
            </a>
          `
        })}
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
                  class=${`event ${findState('node', n).state === 'failing' ? 'bad' : ''}`}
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

/**
 * placeLabel returns the class that keeps the label of a span within its lane: inside, before or after the span.
 * @param {number} from In percent of the lane.
 * @param {number} to
 */
function placeLabel(from, to) {
  if (to - from > 25) return 'long'
  return to > 65 ? 'late' : ''
}

/** @param {{ name: string, children: unknown }} props */
const Lane = ({ name, children }) => html`
  <div class="lane"><span class="soft">${name}</span><div>${children}</div></div>
`
