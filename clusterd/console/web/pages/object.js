import { html } from '../vendor/preact.js'
import { can, getTable } from '../lib/cluster.js'
import { splitSummary, toSentence, words } from '../lib/format.js'
import { HCL, useHCL } from '../lib/hcl.js'
import { Notice, useLoad } from '../lib/load.js'
import { objectPath } from '../lib/session.js'
import { Badge, findState, listFindings } from '../lib/state.js'
import { Age } from '../lib/time.js'
import { Origin, Panel, linkWith, param } from '../lib/ui.js'
import { Finding, Notes, StatusFinding, describeFinding, listPauses, localizeTimes } from './findings.js'
import { LogLink, Logs } from './logs.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { Load } from '../lib/load.js' */

/**
 * View is what the parts of an object's page get.
 * @typedef {object} View
 * @property {string} kind Such as app.
 * @property {string} namespace
 * @property {string} name
 * @property {string} path Of the object in the API.
 * @property {Row} object As the API has it.
 * @property {Row} [row] Its summary.
 * @property {Row} [why] Its explanation.
 */

/** @typedef {[key: string, title: string, content: (view: View) => unknown, letter?: string]} Tab */

const explainedKinds = ['app', 'job', 'service', 'route', 'pod']

/**
 * dropRepeats returns an explanation without the event that repeats its finding while a canary waits.
 * @param {Row} [why]
 */
function dropRepeats(why) {
  const isHeld = (/** @type {Row} */ { reason }) => reason === 'canary_held'

  return why?.causes?.some(isHeld) ? { ...why, events: why.events?.filter((/** @type {Row} */ e) => !isHeld(e)) } : why
}

/**
 * ObjectPage is the page of any object: it loads and follows the object, and shows its state and the causes of that.
 * The parts are drawn only while the object exists and may be read.
 * @param {object} props
 * @param {string} props.kind
 * @param {string} [props.namespace]
 * @param {string} props.name
 * @param {Tab[]} props.tabs The first one has the key ''.
 * @param {(object: Row) => string} [props.describe] The headline of a kind without an explanation.
 * @param {(view: View) => unknown} [props.lead] Shown below the headline.
 * @param {(view: View) => unknown} [props.actions]
 */
export function ObjectPage({ kind, namespace = '', name, tabs, describe, lead, actions }) {
  const row = getTable(`${kind}s`).find(namespace, name)
  const path = objectPath(`${kind}s`, namespace, name)
  const keys = [row, row && findState(kind, row).state]
  const load = useLoad(path, { keys })
  const isExplained = explainedKinds.includes(kind)
  const whole = useLoad(isExplained && `${path}/why`, { keys })
  const explanation = { ...whole, value: dropRepeats(whole.value) }
  const fullName = `${kind} ${namespace && namespace + '/'}${name}`

  const crumb = html`
    <nav class="crumb" aria-label="Path">
      <a href=${kind === 'pod' ? '/apps' : `/${kind}s`}>${kind === 'pod' ? 'apps' : `${kind}s`}</a> /${' '}
      ${namespace && html`<a href=${`/namespaces/${namespace}`}>${namespace}</a> / `}
      <b>${name}</b>${' '}
      ${load.value && row && html`<${Badge} kind=${kind} row=${row} hasAge />`}
    </nav>
  `

  if (!load.value) {
    const headlines = { loading: `Loading ${fullName}…`, gone: toSentence(`${fullName} does not exist`) }
    const isWorded = load.status === 'loading' || load.status === 'gone'

    return html`
      ${crumb}
      ${
        isWorded
          ? html`<h1 data-status=${load.status}>${headlines[/** @type {'loading' | 'gone'} */ (load.status)]}</h1>`
          : html`<h1>${name}</h1><div class="panel"><${Notice} load=${load} what=${fullName} /></div>`
      }
      ${kind === 'pod' && load.status === 'gone' && html`<${Logs} kind=${kind} namespace=${namespace} name=${name} />`}
    `
  }

  /** @type {View} */
  const view = { kind, namespace, name, path, object: load.value, row, why: explanation.value }
  const findings = [...listFindings('problems', view), ...listFindings('notes', view)]
  const worst = findings.find(({ severity, reason }) => severity !== 'notice' || reason === 'paused')
  const summary = view.why?.summary ?? (worst ? `it ${describeFinding(worst)}` : describe?.(view.object))
  const [headline, details] = splitSummary(localizeTimes(summary))
  const [key, , content] = tabs.find(([key]) => key === param('tab')) ?? tabs[0]
  const offered = tabs.filter(([key]) => key !== 'logs' || can('logs pods', namespace))

  return html`
    <div class="title">
      <div>
        ${crumb}
        <h1>${headline || name}</h1>
        ${details && html`<p class="lead">${toSentence(details)}</p>`}
        ${lead && html`<${lead} ...${view} />`}
      </div>
      <div class="actions">${actions && !view.object.meta.deleted_at && html`<${actions} ...${view} />`}</div>
    </div>
    <${Notice} load=${load} what=${fullName} />
    ${offered.length > 1 && html`<${Tabs} tabs=${offered} current=${key} />`}
    ${key === '' && html`<${Why} load=${isExplained && explanation} findings=${findings} namespace=${namespace} />`}
    <${content} ...${view} />
  `
}

/** @param {{ tabs: Tab[], current: string }} props */
const Tabs = ({ tabs, current }) => html`
  <nav class="tabs" aria-label="Views">
    ${tabs.map(
      ([key, title, , letter]) => html`
        <a key=${key} href=${linkWith({ tab: key })} aria-current=${current === key && 'page'} data-key=${letter}>
          ${title}
          ${letter && html`<kbd>${letter}</kbd>`}
        </a>
      `,
    )}
  </nav>
`

/**
 * Why shows the causes in an explanation, or else what the status has about the object, and a pause of its namespace.
 * @param {{ load: Load | false, findings: Row[], namespace: string }} props
 */
function Why({ load, findings, namespace }) {
  /** @type {Row[]} */
  const causes = (load && load.value?.causes) || []
  const pauses = listPauses([namespace])
  const isUnknown = load && (load.status === 'failed' || load.status === 'forbidden')
  if (!causes.length && !findings.length && !pauses.length && !isUnknown) return null

  return html`
    <${Panel} title="Why" class="why">
      ${isUnknown && html`<${Notice} load=${load} what="the causes and events" />`}
      ${causes.map((cause, i) => html`<${Finding} key=${i} finding=${cause} namespace=${namespace} />`)}
      ${!causes.length && findings.map(finding => html`<${StatusFinding} key=${finding.uid} finding=${finding} />`)}
      <${Notes} notes=${pauses} />
    </${Panel}>
  `
}

/**
 * Requests shows who has made the errors of an app or route, and where they occur. Each read asks all edges, so only
 * a failing object has this panel.
 * @param {View} view
 */
export function Requests({ kind, path, row }) {
  const isFailing = row && findState(kind, row).state === 'failing'
  const load = useLoad(isFailing && `${path}/why?requests=true`, { interval: 15e3 })

  /** @type {string[]} */
  const lines = load.value?.requests?.lines ?? []
  if (!lines.length && load.status !== 'failed') return null

  return html`
    <${Panel} title="Recent requests" class="why">
      <${Notice} load=${load} what="the requests" />
      <div class="cause">${lines.map(line => html`<p key=${line}>${line}</p>`)}</div>
    </${Panel}>
  `
}

/**
 * Declared shows the attributes of an object.
 * @param {{ object: Row }} props
 */
export function Declared({ object }) {
  const load = useHCL([object])

  return html`
    <${Panel} title="Declared">
      <p class="by">
        <${Origin} origin=${object.meta.origin} by=${object.meta.written_by} />${' '}
        <${Age} at=${object.meta.written_at} /> ago
      </p>
      <${Notice} load=${load} what="the declaration" />
      ${load.value && html`<${HCL} text=${load.value[0]} />`}
    </${Panel}>
  `
}

const eventMargin = 60e3 // of the log around an event, in milliseconds

/**
 * Events lists events, newest first. Those of an object with a log link to the lines of their time.
 * @param {{ events?: Row[], logOf?: View }} props
 */
export function Events({ events, logOf }) {
  if (!events?.length) return null

  /** @param {Row} event */
  const selectTime = ({ first, last }) =>
    last && {
      from: new Date(Date.parse(first ?? last) - eventMargin).toISOString(),
      to: new Date(Date.parse(last) + eventMargin).toISOString(),
    }

  return html`
    <${Panel} title="Events" class="events">
      <div class="scroll">
        <table>
          <tbody>
            ${events.toReversed().map(
              (event, i) => html`
                <tr key=${i}>
                  <td><${Age} at=${event.last} /></td>
                  <td class=${event.warning ? 'bad' : 'soft'}>${words(event.reason)}</td>
                  <td>${localizeTimes(event.message)}${event.count > 1 && ` (${event.count} times)`}</td>
                  <td>${logOf && html`<${LogLink} ...${logOf} params=${selectTime(event)}>Log</${LogLink}>`}</td>
                </tr>
              `,
            )}
          </tbody>
        </table>
      </div>
    </${Panel}>
  `
}
