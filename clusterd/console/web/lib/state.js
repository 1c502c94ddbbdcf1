import { html } from '../vendor/preact.js'
import { cluster } from './cluster.js'
import { words } from './format.js'
import { Age } from './time.js'

/** @import { Row } from './cluster.js' */

/**
 * @typedef {object} State
 * @property {string} state Such as healthy, progressing, waiting, paused, failing, deleting or unknown.
 * @property {string} [reason]
 * @property {string} [since]
 * @property {string} [activity] What a degraded or failing object does meanwhile, such as waiting.
 */

/**
 * findState returns the state that the servers give an object. Pages work out none of their own.
 * @param {string} kind Such as app.
 * @param {Row} row
 * @returns {State}
 */
export function findState(kind, row) {
  if (!cluster.synced.value) return { state: 'unknown' }

  const known = findLastState(kind, row)

  return cluster.problem.value ? { state: 'unknown', reason: `was ${known.state}` } : known
}

/**
 * findLastState is findState, except that it keeps the last known state during an outage.
 * @param {string} kind
 * @param {Row} row
 * @returns {State}
 */
function findLastState(kind, row) {
  if (kind === 'pod') {
    // A pod stays ready in the store while its agent is away. Its other states may come from the servers.
    const isUnknown = row.state === 'healthy' && cluster.states.get(`node/${row.node}`)?.reason === 'node_down'

    return isUnknown ? { state: 'unknown', reason: 'node_down' } : { state: row.state, reason: row.reason }
  }

  const listed = cluster.states.get([kind, row.namespace, row.name].filter(Boolean).join('/'))

  // The list has no healthy objects. Those may still have a reason, such as sleeping.
  return /** @type {State} */ (listed ?? { state: 'healthy', reason: row.reason })
}

/**
 * isPaused reports whether the servers call an object or its namespace paused.
 * @param {string} kind
 * @param {Row} row
 */
export const isPaused = (kind, row) =>
  [findLastState(kind, row), findLastState('namespace', { name: row.namespace })].some(
    ({ state, activity }) => (activity ?? state) === 'paused',
  )

/**
 * listFindings returns the problems or notes of one object.
 * @param {'problems' | 'notes'} table
 * @param {{ kind: string, namespace: string, name: string }} object
 */
export const listFindings = (table, { kind, namespace, name }) =>
  cluster[table]
    .all()
    .filter(row => row.object.kind.toLowerCase() === kind && row.name === name && (row.namespace ?? '') === namespace)

/**
 * hasExpired reports whether the certificate of a route has ended.
 * @param {Row} [certificate]
 */
export const hasExpired = certificate => Date.parse(certificate?.not_after) < Date.now()

/**
 * describeReason puts the reason of a state into words.
 * @param {string} kind
 * @param {Row} row
 */
export function describeReason(kind, row) {
  const { reason } = findState(kind, row)

  // An app has this reason only while its pods are still on the node.
  if (kind === 'app' && reason === 'node_drained') return 'leaving a draining node'

  // The reason stays the same after the end, so that its alert does not begin again.
  return reason === 'certificate_expiring' && hasExpired(row.certificate) ? 'certificate expired' : words(reason)
}

/**
 * isReady reports whether a pod was healthy when the cluster last answered.
 * @param {Row} pod
 */
export const isReady = pod => findLastState('pod', pod).state === 'healthy'

/**
 * isCanary reports whether a pod is the canary that waits to be promoted or aborted.
 * @param {Row} pod
 */
export function isCanary({ namespace, app, revision, hasEnded }) {
  const rollout = app && cluster.apps.find(namespace, app)?.rollout
  return !hasEnded && rollout?.phase === 'in_progress' && Boolean(rollout.held_since) && rollout.revision === revision
}

const severities = ['ended', 'paused', 'healthy', 'other', 'deleting', 'progressing', 'waiting', 'degraded', 'failing']

/**
 * rankState returns a higher number for a state that needs more attention.
 * @param {State} state
 */
export const rankState = ({ state }) => severities.indexOf(severities.includes(state) ? state : 'other')

/**
 * compareStates returns a comparison that sorts the objects that need the most attention first.
 * @param {string} kind
 * @returns {(a: Row, b: Row) => number}
 */
export const compareStates = kind => (a, b) => rankState(findState(kind, b)) - rankState(findState(kind, a))

/**
 * Badge shows the state of an object. Its sign and its word tell states apart without colour.
 * @param {{ kind: string, row: Row, hasAge?: boolean }} props
 */
export function Badge({ kind, row, hasAge }) {
  const { state, reason, since, activity } = findState(kind, row)
  const age = html`<${Age} at=${since} />`
  const period = reason === 'restarted' ? html`${age} ago` : html`for ${age}`

  return html`
    <span class="state">
      <span class="badge" data-state=${state}>${words(state)}</span>
      ${reason && reason !== state && html` <span class="soft">${describeReason(kind, row)}</span>`}
      ${hasAge && since && html` <span class="soft">${period}</span>`}
      ${activity && html` <span class="badge activity" data-state=${activity}>${activity}</span>`}
    </span>
  `
}
