import { html, useState } from '../vendor/preact.js'
import { can, cluster, getTable } from '../lib/cluster.js'
import { shortImage, toSentence } from '../lib/format.js'
import { useLoad } from '../lib/load.js'
import { call, objectPath } from '../lib/session.js'
import { isCanary, isPaused, listFindings } from '../lib/state.js'
import { param } from '../lib/ui.js'
import { LogLink } from './logs.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { View } from './object.js' */

const emptyPlan = 'The next terraform apply changes nothing because of this.'

/**
 * Action is a button that changes an object after a question. Only users with the right see it.
 * @param {object} props
 * @param {View} props.view
 * @param {string} props.command Does the same in a terminal.
 * @param {() => string | Promise<string>} props.ask Returns the question.
 * @param {() => Promise<unknown>} props.run
 * @param {boolean} [props.isPossible] If false, only the error of the last attempt is left.
 * @param {unknown} props.children
 */
function Action({ view, command, ask, run, isPossible = true, children }) {
  const [state, setState] = useState({})
  if (!can(`write ${view.kind}s`, view.namespace)) return null

  const failure = state.error && html`<span class="failure" role="alert">${toSentence(state.error.message)}</span>`
  if (!isPossible) return failure && html`<span class="action">${failure}</span>`

  const start = async () => {
    setState({ isBusy: true })

    try {
      if (confirm(await ask())) await run()
      setState({})
    } catch (error) {
      setState({ error })
    }
  }

  const isDisabled = Boolean(state.isBusy || cluster.problem.value || cluster.stale.value)

  return html`
    <span class="action">
      <button disabled=${isDisabled} title=${`clusterd ${command} ${view.name} -n ${view.namespace}`} onClick=${start}>
        ${children}
      </button>
      ${failure}
    </span>
  `
}

/**
 * versionOf returns what a user decides on. Restarts, promotions and failures change it without a new generation.
 * @param {Row} object
 */
const versionOf = ({ meta, status: { rollout } = {} }) =>
  [meta.uid, meta.generation, rollout?.number, rollout?.phase, rollout?.promoted].join()

/**
 * setIntent asks the controller of an object for something that changes no spec. It refuses an object that has changed
 * since the page has shown it: a late restart would supersede the canary of a colleague.
 * @param {View} view
 * @param {Row} intent
 */
async function setIntent({ path, kind, name, object: seen }, intent) {
  const object = await call('GET', path)
  if (versionOf(object) !== versionOf(seen)) throw new Error(`${kind} ${name} has changed meanwhile: look at it again`)

  object.status = { ...object.status, intent: { ...object.status?.intent, ...intent } }

  return call('PUT', `${path}/intent`, object)
}

// The operations that have a button, by the kind of their object. They are named as the commands of the CLI.
/** @type {Record<string, string[]>} */
const knownOperations = { app: ['rollout promote', 'rollout abort', 'rollout undo', 'restart'], job: ['job run'] }

/**
 * Operations has the buttons for the way out of a finding. The fix names the commands of all other operations.
 * @param {{ object: Row, operations: string[], isNamed: boolean }} props
 */
export function Operations({ object: { kind: title, namespace, name }, operations, isNamed }) {
  const kind = title.toLowerCase()
  const known = operations.filter(operation => knownOperations[kind]?.includes(operation))
  const row = known.length > 0 && can(`write ${kind}s`, namespace) && getTable(`${kind}s`).find(namespace, name)
  const path = objectPath(`${kind}s`, namespace, name)
  const { value: object } = useLoad(row && path, { keys: [row], interval: 60e3 })
  if (!row || !object) return null

  const view = { kind, namespace, name, path, object, row }

  return html`
    <span class="operations" data-object=${isNamed ? `${kind} ${name}:` : undefined}>
      <${kind === 'app' ? AppButtons : JobActions} ...${view} operations=${known} />
    </span>
  `
}

/**
 * AppActions has what a person on call does with an app.
 * @param {View} view
 */
export function AppActions(view) {
  const { namespace, name, object } = view
  const { rollout = {}, pause } = object.status

  // Beside the state, Roll back would read as advice. So an app without a problem has it only with its history.
  const wantsUndo = listFindings('problems', view).length > 0 || param('tab') === 'history'
  const canUndo = useCanUndo(object, wantsUndo && rollout.phase !== 'in_progress' && !pause?.since)
  if (pause?.since) return null

  const operations = knownOperations.app.filter(operation => operation !== 'rollout undo' || canUndo)
  const pods = cluster.pods.of(`app/${namespace}/${name}`).filter(pod => !pod.hasEnded)
  const running = pods.filter(pod => pod.isRunning)
  const pod = running.find(({ state }) => state === 'healthy') ?? running[0]
  const canary = pods.find(isCanary)

  return html`
    ${canary && html`<${LogLink} ...${view} params=${{ pod: canary.name }}>Log of the canary</${LogLink}>`}
    <${AppButtons} ...${view} operations=${operations} />
    ${pod && html`<${Shell} namespace=${namespace} name=${pod.name} />`}
  `
}

/**
 * AppButtons has the buttons of those operations that are possible now. They apply to the rollout that the page shows,
 * and not to one that has begun while the question was open.
 * @param {View & { operations: string[] }} props
 */
function AppButtons({ operations, ...view }) {
  const { name, object, row } = view
  const { rollout = {}, pause } = object.status
  const [sent, setSent] = useState({})
  if (pause?.since) return null // nothing would happen until its namespace is resumed

  // A decision of this page, and the next rollout in the feed, are known before the app has been read again.
  const intent = { ...object.status.intent, ...sent }
  const decide = (/** @type {Row} */ decision) => setIntent(view, decision).then(() => setSent(decision))
  const isRolling = rollout.phase === 'in_progress'
  const isOpen = isRolling && intent.abort !== rollout.number && !(row?.rollout.number > rollout.number)

  const undo = (isDryRun = false) => call('POST', `/console/undo?dry_run=${isDryRun}`, object.meta)

  /** @type {Record<string, Row>} */
  const buttons = {
    'rollout promote': {
      label: 'Promote canary',
      isPossible: isOpen && rollout.held_since && intent.promote !== rollout.number,
      ask: () => `Promote the canary of ${name}, and replace all other pods?\n\n${emptyPlan}`,
      run: () => decide({ promote: rollout.number }),
    },
    'rollout abort': {
      label: 'Abort',
      isPossible: isOpen && !rollout.rollback_of,
      ask: () => describeAbort(object),
      run: () => decide({ abort: rollout.number }),
    },
    'rollout undo': {
      label: 'Roll back',
      isPossible: !isRolling,
      ask: async () => describeUndo(object, await undo(true)),
      run: undo,
    },
    restart: {
      label: 'Restart',
      // A restart would roll out the declared generation again, which has failed or is not proven yet.
      isPossible: !isRolling && rollout.phase !== 'paused',
      ask: () => describeRestart(object),
      run: () => setIntent(view, { restart: new Date().toISOString() }),
    },
  }

  return operations.map(command => {
    const { label, isPossible, ...action } = buttons[command]

    return html`
      <${Action} key=${command} view=${view} command=${command} isPossible=${Boolean(isPossible)} ...${action}>
        ${label}
      </${Action}>
    `
  })
}

/**
 * useCanUndo reports whether an app has a release to go back to, which only a dry run of the undo can tell.
 * @param {Row} app
 * @param {boolean} isWanted
 */
function useCanUndo({ meta: { namespace, name, uid, generation }, status: { rollout, history } }, isWanted) {
  const isAsked = isWanted && history?.length > 0 && can('write apps', namespace)
  const body = { namespace, name, uid, generation }
  const keys = [rollout?.number, rollout?.phase, cluster.problem.value]

  // It is not repeated without a change, because the audit log records each dry run.
  return useLoad(isAsked && '/console/can-undo', { body, keys, interval: Infinity }).value === true
}

/**
 * @param {Row} app
 * @param {string} plan Of clusterd rollout undo, which has the image only if that changes.
 */
function describeUndo({ meta, status: { rollout, history } }, plan) {
  const generation = Number(plan.match(/restoring generation (\d+)/)?.[1])
  const { image } = [rollout, ...history].find(earlier => earlier.generation === generation)

  return (
    `Roll ${meta.name} back to generation ${generation} (${shortImage(image)})?\n\n${plan}\n` +
    'Correct your Terraform configuration afterwards: terraform plan fails while it has an image that was rolled ' +
    'back, and the next terraform apply reverts other settings.'
  )
}

/** @param {Row} app */
function describeAbort({ meta, spec, status: { rollout, history = [] } }) {
  const healthy = history.find((/** @type {Row} */ earlier) => earlier.phase === 'complete')
  const isUndo = rollout.reason === 'undo'

  // The restart of a failed generation is another attempt to release it.
  const isRestart = rollout.reason === 'restart' && healthy?.generation === rollout.generation
  const question = `Abort the ${isUndo ? 'rollback' : isRestart ? 'restart' : 'rollout'} of ${meta.name}?`

  const stays = isRestart
    ? 'Its declaration stays.'
    : 'Its declaration stays, so correct your configuration before the next terraform apply.'

  if (!healthy || (isUndo && healthy.revision === rollout.revision))
    return `${question} It fails, because there is no other healthy version to go back to.\n\n${stays}`
  if (spec.update?.on_failure === 'pause') return `${question} It pauses, as update.on_failure says.\n\n${stays}`

  const restored = `Generation ${healthy.generation} (${shortImage(healthy.image)})`
  const unless = spec.stateful && !spec.update?.on_failure ? ' If a new pod may have changed its data, it pauses.' : ''

  if (isRestart) return `${question} ${restored} keeps running as before the restart.${unless}\n\n${stays}`
  if (isUndo)
    return (
      `${question} ${restored}, which was running before the rollback, is restored.${unless}\n\n` +
      'That generation is then declared again, so read terraform plan before the next apply.'
    )

  return (
    `${question} ${restored} is restored.${unless}\n\n` +
    'The next terraform apply rolls out the same change again, unless you correct your configuration.'
  )
}

/** @param {Row} app */
function describeRestart({ meta, effective: { update }, status: { rollout = {} } }) {
  const sentences = [`Restart all pods of ${meta.name}, as in a rollout?`]

  if (rollout.phase === 'failed') sentences.push(`Generation ${rollout.generation} has failed, and is tried again.`)
  if (rollout.outdated_secrets)
    sentences.push(`The pods get the new values of ${rollout.outdated_secrets.join(', ')}, whose rollout has failed.`)
  if (update?.canary && !update.auto_promote) sentences.push('It starts with a canary, which waits for its promotion.')

  return `${sentences.join(' ')}\n\n${emptyPlan}`
}

/** @param {View} view */
export const JobActions = view =>
  !isPaused('job', view.row ?? view) &&
  html`
  <${Action}
    view=${view}
    command="job run"
    ask=${() => `Run ${view.name} now?\n\n${emptyPlan}`}
    run=${() => setIntent(view, { run: 'm' + Math.random().toString(36).slice(2, 8), at: new Date().toISOString() })}
  >
    Run now
  </${Action}>
`

/** @param {View} view */
export const PodActions = ({ namespace, name, object }) =>
  object.status.containers?.main?.state === 'running' && html`<${Shell} namespace=${namespace} name=${name} />`

/**
 * Shell opens a terminal in a pod, for users with the right. Without a container it is the button of the page.
 * @param {{ namespace: string, name: string, container?: string }} props
 */
export function Shell({ namespace, name, container }) {
  if (!can('exec pods', namespace)) return null

  const href = `/terminal.html?namespace=${namespace}&pod=${name}`

  return container
    ? html`<a class="link" href=${`${href}&container=${container}`} target="_blank">Shell</a>`
    : html`<a class="button" data-key="s" href=${href} target="_blank">Shell<kbd>s</kbd></a>`
}
