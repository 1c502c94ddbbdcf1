import { html } from '../vendor/preact.js'
import { cluster } from '../lib/cluster.js'
import { toSentence } from '../lib/format.js'
import { useLimit } from '../lib/list.js'
import { moment } from '../lib/plot.js'
import { ObjectLink } from '../lib/ui.js'
import { Operations } from './actions.js'
import { LogLink } from './logs.js'

/** @import { Row } from '../lib/cluster.js' */

// The word before a time tells it from the value of a flag, which must stay as it is.
const timesInText = /(?<=\s(?:at|since|until) )\d{4}-\d\d-\d\dT[\d:.]+(?:Z|[+-]\d\d:\d\d)/g

/**
 * localizeTimes returns a message of the API with its times as the plots and logs show them.
 * @param {string} [text]
 */
export const localizeTimes = text => text?.replace(timesInText, time => moment(Date.parse(time), true))

/**
 * Finding shows a finding of the servers: its message, the evidence and the way out.
 * @param {object} props
 * @param {Row} props.finding
 * @param {string} [props.namespace] Of its pod. The cause of a rollout has no object that would tell.
 * @param {unknown} [props.children] Shown instead of the message.
 */
export const Finding = ({ finding, namespace = finding.object.namespace, children }) => html`
  <div class="cause">
    ${children ?? html`<p>${localizeTimes(finding.message)}</p>`}
    ${finding.detail && html`<p>${localizeTimes(finding.detail)}</p>`}
    ${finding.other_pods && html`<p class="soft">The same in ${finding.other_pods.join(', ')}.</p>`}
    ${finding.observed?.map((/** @type {string} */ line) => html`<p key=${line}>${line}</p>`)}
    ${finding.log?.length > 0 && html`<pre>${finding.log.join('\n')}</pre>`}
    ${finding.fix && html`<p class="fix">${finding.fix}</p>`}
    <div class="ways">${renderOperations(finding)}${renderLogLink(finding, namespace)}</div>
  </div>
`

/**
 * renderOperations returns the buttons for the actions of a finding, in their order.
 * @param {Row} finding
 */
function renderOperations({ object: subject, actions = [] }) {
  /** @type {Map<string, { object: Row, operations: string[] }>} */
  const targets = new Map()

  for (const { operation, object, args } of actions) {
    if (args?.length) continue // a button would do something else: "rollout undo --to 3" is not Roll back

    const key = formatRef(object)
    targets.set(key, { object, operations: [...(targets.get(key)?.operations ?? []), operation] })
  }

  return [...targets].map(
    ([key, target]) => html`<${Operations} key=${key} ...${target} isNamed=${key !== formatRef(subject)} />`,
  )
}

/** @param {Row} ref */
const formatRef = ({ kind, namespace, name }) => `${kind}/${namespace}/${name}`

const reasonsBeforeStart = ['image_unavailable', 'unschedulable']

/**
 * renderLogLink links to the log that a finding advises to read, or else to that of its pod.
 * @param {Row} finding
 * @param {string} [namespace]
 */
function renderLogLink(finding, namespace) {
  const { object, actions, container, reason, cause = reason } = finding
  const pod = namespace && (finding.pod ?? (object?.kind === 'Pod' && object.name))

  // Of a pod that is gone, only the finding tells whether it has started.
  const hasLog = pod && (cluster.pods.find(namespace, pod)?.hasStarted ?? !reasonsBeforeStart.includes(cause))
  const advised = actions?.find((/** @type {Row} */ action) => action.operation === 'logs')
  const owner = advised?.object ?? (hasLog && { kind: 'Pod', namespace, name: pod })
  if (!owner) return null

  const params = { container, previous: advised?.args?.includes('--previous') && 'true' }

  return html`
    <${LogLink} ...${owner} kind=${owner.kind.toLowerCase()} params=${params}>
      Open the log of ${owner.name}
    </${LogLink}>
  `
}

/**
 * describeFinding returns the message of a problem or note, which lacks its subject. A pause gets its start.
 * @param {Row} finding
 */
export const describeFinding = ({ reason, message, since }) =>
  localizeTimes(reason === 'paused' && since ? `${message} since ${since}` : message)

/**
 * StatusFinding shows a problem or note of the status.
 * @param {{ finding: Row, isNamed?: boolean }} props
 */
export function StatusFinding({ finding, isNamed }) {
  const { object } = finding
  const message = describeFinding(finding)
  const named = html`Note: ${object.kind.toLowerCase()} <${ObjectLink} ...${object} hidesKind /> ${message}.`

  return html`<${Finding} finding=${finding}><p>${isNamed ? named : toSentence(`it ${message}`)}</p></${Finding}>`
}

const firstNotes = 5

/**
 * Notes lists notes of the status, each with its object.
 * @param {{ notes: Row[] }} props
 */
export function Notes({ notes }) {
  const [shown, more] = useLimit(notes, firstNotes)

  return html`
    ${shown.map(note => html`<div class="note" key=${note.uid}><${StatusFinding} finding=${note} isNamed /></div>`)}
    ${more}
  `
}

/**
 * listPauses returns the notes that say which of some namespaces are paused, since when, and how to resume them.
 * @param {(string | undefined)[]} namespaces
 */
export const listPauses = namespaces =>
  cluster.notes.all().filter(n => n.object.kind === 'Namespace' && n.reason === 'paused' && namespaces.includes(n.name))
