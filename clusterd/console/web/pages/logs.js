import { html, useEffect, useLayoutEffect, useMemo, useRef, useState } from '../vendor/preact.js'
import { can, cluster } from '../lib/cluster.js'
import { plural } from '../lib/format.js'
import { Notice, useLoad } from '../lib/load.js'
import { makeCheckTest, maxLines, useLog } from '../lib/log.js'
import { moment } from '../lib/plot.js'
import { Panel, param, setParam } from '../lib/ui.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { Line } from '../lib/log.js' */

/**
 * Owner is the app, job or pod whose log is shown. A pod that is gone has no object.
 * @typedef {{ kind: string, namespace: string, name: string, object?: Row, why?: Row }} Owner
 */

/** @typedef {{ target: HTMLInputElement }} InputEvent */

const firstLines = 2000
const previewLines = 30
const lineHeight = 20 // pixels, as in console.css
const typingPause = 300 // ms after which a search begins

/**
 * LogLink links to a log, if the user may read it.
 * @param {Owner & { params?: Record<string, string | undefined>, children: unknown }} props
 */
export function LogLink({ kind, namespace, name, params = {}, children }) {
  if (!can('logs pods', namespace)) return null

  const query = new URLSearchParams({ tab: 'logs' })
  for (const [key, value] of Object.entries(params)) {
    if (value) query.set(key, value)
  }

  return html`<a class="link" href=${`/${kind}s/${namespace}/${name}?${query}`}>${children}</a>`
}

/**
 * listContainers returns the containers of a spec by name.
 * @param {Row} spec
 * @returns {Record<string, Row>}
 */
const listContainers = spec => ({
  main: spec,
  ...spec.sidecars,
  ...Object.fromEntries((spec.init ?? []).map((/** @type {Row} */ container) => [container.name, container])),
})

/**
 * findFailingContainer returns the container that the causes name, or else the main one.
 * @param {Owner} owner
 * @returns {string}
 */
const findFailingContainer = ({ why }) =>
  why?.causes?.find((/** @type {Row} */ cause) => cause.container)?.container ?? 'main'

/**
 * LogPreview shows the last lines of a log.
 * @param {Owner} owner
 */
export function LogPreview(owner) {
  const { kind, namespace, name, object } = owner
  const container = findFailingContainer(owner)
  const load = useLog({ namespace, [kind]: name, container, lines: previewLines })
  const lines = (load.value ?? []).slice(-previewLines)

  return html`
    <${Panel}
      title="Logs"
      note=${Object.keys(listContainers(object?.spec ?? {})).length > 1 && `of the container ${container}`}
      class="logs"
      more=${html`<${LogLink} ...${owner}>Open the whole log</${LogLink}>`}
    >
      <${Notice} load=${load} what="the log" empty=${!lines.length && 'No lines yet.'} />
      ${lines.length > 0 && html`<${Lines} lines=${lines} owner=${owner} isFollowing />`}
    </${Panel}>
  `
}

/**
 * Logs is the view of a log that fills the window. The address has all of its settings.
 * @param {Owner} owner
 */
export function Logs(owner) {
  const { kind, namespace, name, object } = owner
  const containers = listContainers(object?.spec ?? {})
  const container = param('container') || findFailingContainer(owner)

  const selection = {
    namespace,
    pod: param('pod'),
    [kind]: name,
    run: param('run'),
    container,
    previous: Boolean(param('previous')),
    grep: param('log'),
    since: param('from'),
    until: param('to'),
  }

  const hasAll = Boolean(param('older'))
  const load = useLog({ ...selection, lines: hasAll ? maxLines : firstLines })

  // A pause belongs to one selection.
  const key = JSON.stringify([selection, hasAll])
  const [pause, setPause] = useState(null)
  const isPaused = pause?.key === key
  const setPaused = (/** @type {boolean} */ isSet) => setPause(isSet ? { key, lines: load.value } : null)

  /** @type {Line[]} */
  const all = (isPaused && load.value && pause.lines) || load.value || []
  const hidesChecks = Boolean(param('nochecks'))
  const isCheck = makeCheckTest(containers[container]?.health)

  /** @type {Line[]} */
  const lines = useMemo(() => (hidesChecks ? all.filter(line => !isCheck(line)) : all), [all, hidesChecks])

  return html`
    <section class="panel logs whole" aria-label="Logs">
      <div class="tools">
        <${SearchField} />
        ${kind !== 'pod' && html`<${PodChoice} ...${owner} />`}
        <${Select} label="Container" name="container" value=${container} options=${Object.keys(containers)} />
        <${TimeField} label="From" name="from" />
        <${TimeField} label="To" name="to" />
        <${Switch} name="previous">Before the last restart</${Switch}>
        <${Switch} name="nochecks">Hide checks</${Switch}>
      </div>
      <${Notice} load=${load} what="the log" empty=${!lines.length && describeEmpty(selection, all.length)} />
      <${Lines}
        lines=${lines}
        owner=${owner}
        marked=${selection.grep}
        isFollowing=${!isPaused}
        onLeaveEnd=${() => load.status !== 'loading' && setPaused(true)}
      />
      <div class="tools soft">
        ${load.value && html`<span>${describeLines(lines.length, all.length, load.isCut)}</span>`}
        ${
          load.isCut &&
          (hasAll
            ? html`<span>For older ones, search or set a time.</span>`
            : html`<button onClick=${() => setParam('older', 'true')}>Load older lines</button>`)
        }
        ${selection.run && html`<button onClick=${() => setParam('run', '')}>Only run ${selection.run} ✕</button>`}
        <span class="more">
          Times in ${Intl.DateTimeFormat().resolvedOptions().timeZone}
          <button onClick=${() => setPaused(!isPaused)}>${isPaused ? 'Follow' : 'Pause'}</button>
          <button disabled=${!lines.length} onClick=${() => download(`${name}.log`, lines)}>Download</button>
        </span>
      </div>
    </section>
  `
}

/**
 * @param {number} shown
 * @param {number} loaded
 * @param {boolean} [isCut]
 */
function describeLines(shown, loaded, isCut) {
  const hidden = shown < loaded ? `, of which ${plural(loaded - shown, 'check is', 'checks are')} hidden` : ''
  return `${isCut ? 'The last ' : ''}${plural(loaded, 'line')}${hidden}.`
}

/**
 * @param {{ previous: boolean, grep: string, since: string, until: string }} selection
 * @param {number} loaded
 */
function describeEmpty({ previous, grep, since, until }, loaded) {
  const when = since || until ? ' in this time' : ''

  if (loaded) return 'All loaded lines are about checks.'
  if (previous)
    return `No ${grep && 'matching '}lines from before a restart${when}. The list of pods has replaced ones.`
  if (grep) return `No line that the nodes have kept contains “${grep}”${when}.`

  return when ? `No lines${when}.` : 'No lines yet.'
}

function SearchField() {
  const [text, setText] = useState(param('log'))

  useEffect(() => setText(param('log')), [param('log')])
  useEffect(() => {
    const timer = setTimeout(() => setParam('log', text), typingPause)
    return () => clearTimeout(timer)
  }, [text])

  return html`
    <input
      type="search"
      placeholder="Search all kept lines"
      aria-label="Search all kept lines"
      value=${text}
      onInput=${(/** @type {InputEvent} */ event) => setText(event.target.value)}
    />
  `
}

/**
 * PodChoice offers the current pods, and those that were replaced and whose logs the nodes have kept.
 * @param {Owner} owner
 */
function PodChoice({ kind, namespace, name }) {
  const path = can('logs pods', namespace) && `/v1/namespaces/${namespace}/logs?${kind}=${name}`
  const current = cluster.pods.of(`${kind}/${namespace}/${name}`).map(pod => pod.name)

  /** @type {Row[]} */
  const kept = useLoad(path, { interval: 60e3, keys: [current.join()] }).value?.items ?? []
  const describe = (/** @type {string} */ pod) => (current.includes(pod) ? pod : `${pod} (replaced)`)

  return html`
    <${Select}
      label="Pod"
      name="pod"
      value=${param('pod')}
      options=${['', ...current, ...kept.map(log => log.pod)]}
      describe=${(/** @type {string} */ pod) => (pod ? describe(pod) : 'All pods')}
    />
  `
}

/**
 * Select sets a parameter of the address, if there is a choice.
 * @param {{ label: string, name: string, value: string, options: string[], describe?: (o: string) => string }} props
 */
function Select({ label, name, value, options, describe = option => option }) {
  const all = [...new Set([...options, value])]
  if (all.length < 2) return null

  return html`
    <select aria-label=${label} onChange=${(/** @type {InputEvent} */ event) => setParam(name, event.target.value)}>
      ${all.map(o => html`<option key=${o} value=${o} selected=${o === value}>${describe(o)}</option>`)}
    </select>
  `
}

/**
 * TimeField shows a local time. The address has it in UTC, so that a link means the same in every zone.
 * @param {{ label: string, name: string }} props
 */
function TimeField({ label, name }) {
  const value = param(name)
  const field = useRef()

  // Setting the value at each new line would erase a time that is half typed.
  useEffect(() => {
    const time = new Date(value)
    const local = new Date(time.getTime() - time.getTimezoneOffset() * 60e3).toJSON()?.slice(0, 16) ?? ''
    if (field.current.value !== local) field.current.value = local
  }, [value])

  const change = (/** @type {InputEvent} */ event) => setParam(name, new Date(event.target.value).toJSON())

  return html`<label>${label} <input type="datetime-local" ref=${field} onChange=${change} /></label>`
}

/** @param {{ name: string, children: unknown }} props */
const Switch = ({ name, children }) => html`
  <button aria-pressed=${Boolean(param(name))} onClick=${() => setParam(name, param(name) ? '' : 'true')}>
    ${children}
  </button>
`

/**
 * Lines draws only the lines that are in view, so their number does not matter. They all have the same height.
 * @param {{ lines: Line[], owner: Owner, marked?: string, isFollowing: boolean, onLeaveEnd?: () => void }} props
 */
function Lines({ lines, owner, marked = '', isFollowing, onLeaveEnd }) {
  const box = useRef()
  const [top, setTop] = useState(0)

  useLayoutEffect(() => {
    if (isFollowing) box.current.scrollTop = box.current.scrollHeight
  }, [isFollowing, lines.at(-1), lines.length])

  const noteScroll = () => {
    const { scrollTop, scrollHeight, clientHeight } = box.current
    if (isFollowing && scrollTop < top && scrollHeight - scrollTop - clientHeight > lineHeight) onLeaveEnd?.()

    setTop(scrollTop)
  }

  // A window's height of lines above and below those in view keeps fast scrolling from showing gaps.
  const page = Math.ceil(innerHeight / lineHeight)
  const first = Math.max(0, isFollowing ? lines.length - 2 * page : Math.floor(top / lineHeight) - page)
  const size = { height: `${lines.length * lineHeight}px`, paddingTop: `${first * lineHeight}px` }

  return html`
    <div class="lines" ref=${box} tabIndex="0" role="log" aria-label="Lines" aria-live="off" onScroll=${noteScroll}>
      <div style=${size}>
        ${lines.slice(first, first + 3 * page).map(
          ({ pod, at, text }, i) => html`
            <p key=${first + i}>
              <time>${formatTime(at / 1000)}</time>
              ${owner.kind !== 'pod' && html`<span class="name">${pod.replace(`${owner.name}-`, '')}</span>`}
              <span>${markText(text, marked)}</span>
            </p>
          `,
        )}
      </div>
    </div>
  `
}

/** @param {number} time */
const formatTime = time => (time > 0 ? `${moment(time, true)}.${String(Math.floor(time % 1000)).padStart(3, '0')}` : '')

/**
 * @param {string} text
 * @param {string} marked
 */
function markText(text, marked) {
  const at = marked ? text.toLowerCase().indexOf(marked.toLowerCase()) : -1
  if (at < 0) return text

  return [text.slice(0, at), html`<mark>${text.slice(at, at + marked.length)}</mark>`, text.slice(at + marked.length)]
}

/**
 * @param {string} file
 * @param {Line[]} lines
 */
function download(file, lines) {
  const texts = lines.map(({ pod, at, text }) => `${new Date(at / 1000).toISOString()} ${pod} ${text}\n`)
  const href = URL.createObjectURL(new Blob(texts, { type: 'text/plain' }))

  Object.assign(document.createElement('a'), { href, download: file }).click()
  URL.revokeObjectURL(href)
}
