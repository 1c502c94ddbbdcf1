import { html } from '../vendor/preact.js'
import { words } from '../lib/format.js'
import { HCL, useHCL } from '../lib/hcl.js'
import { Notice, useLoad } from '../lib/load.js'
import { Age } from '../lib/time.js'
import { Copy, Origin, Panel } from '../lib/ui.js'
import { ChangeList } from './changes.js'
import { Finding } from './findings.js'
import { PastProblems } from './problems.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { View } from './object.js' */

/** @type {Record<string, string>} */
const phaseClasses = { failed: 'bad', rolled_back: 'bad', paused: 'wait', in_progress: 'tf' }

/**
 * History shows each rollout of an app with what it changed, who made it, and the attributes to go back to it.
 * @param {View} view
 */
export function History({ namespace, name, object: app }) {
  /** @type {Row[]} */
  const rollouts = [app.status.rollout, ...(app.status.history ?? [])].filter(rollout => rollout?.number)
  const specs = rollouts.map(rollout => rollout.spec ?? app.spec)

  // The history has no labels, and those of today would look like a part of it.
  const declarations = useHCL(specs.map(spec => ({ kind: 'App', meta: { namespace, name }, spec })))
  const differences = useLoad('/console/difference', { body: [app.spec, ...specs], interval: Infinity })

  // The restarts of a generation have its attributes, so only its first healthy rollout offers them.
  const hasWayBack = (/** @type {Row} */ rollout) =>
    rollout === rollouts.findLast(r => r.phase === 'complete' && r.generation === rollout.generation)

  return html`
    <${PastProblems} kinds=${['App']} namespace=${namespace} name=${name} />
    <${ChangeList}
      query=${`namespace=${namespace}&kind=App&name=${name}&since=720h&sessions=false`}
      title="Who changed it"
      interval=${60e3}
      keys=${[app.meta.written_at, JSON.stringify(app.status.intent)]}
    />
    <${Notice} load=${declarations.value ? differences : declarations} what="the declarations" />
    ${rollouts.map(
      (rollout, i) => html`
        <${Panel}
          key=${rollout.number}
          title=${nameRollout(rollout)}
          label=${`${nameRollout(rollout)}, rollout ${rollout.number}`}
          note=${html`${renderPhase(rollout)} <${Origin} origin=${rollout.origin} />`}
          more=${html`<${Age} at=${rollout.started_at} />`}
          class="why"
        >
          ${rollout.cause && html`<${Finding} finding=${rollout.cause} namespace=${namespace} />`}
          ${declarations.value && renderChange(rollout, declarations.value[i], declarations.value[i + 1])}
          ${hasWayBack(rollout) && html`<${WayBack} attributes=${differences.value?.[i + 1]} />`}
        </${Panel}>
      `,
    )}
  `
}

/**
 * renderPhase shows how far a rollout is. One that a user has aborted has not failed.
 * @param {Row} rollout
 */
const renderPhase = ({ phase, cause }) =>
  cause?.reason === 'aborted'
    ? html`<span class="chip">aborted${phase === 'failed' ? '' : ` and ${words(phase)}`}</span>`
    : html`<span class=${`chip ${phaseClasses[phase] ?? ''}`}>${words(phase)}</span>`

/**
 * nameRollout tells a restart, a rollback and the like from the release of their generation.
 * @param {Row} rollout
 */
function nameRollout({ generation, reason, rollback_of }) {
  const release = `Generation ${generation}`

  if (rollback_of === generation) return `${release}: rollback to its previous pods`
  if (reason === 'undo') return `${release}: rollback by a user`

  return reason ? `${release}: ${reason}` : release
}

/**
 * renderChange shows how the HCL of a rollout differs from that of the one before.
 * @param {Row} rollout
 * @param {string} text
 * @param {string} [previous]
 */
function renderChange(rollout, text, previous) {
  if (previous && previous !== text) return html`<${HCL} text=${text} previous=${previous} />`
  if (rollout.reason) return null

  const note = previous ? 'Same declaration; a config, a secret or an image has changed.' : 'The first known version.'

  return html`<p class="rest">${note}</p>`
}

/** @param {{ attributes?: string }} props */
const WayBack = ({ attributes }) =>
  attributes &&
  html`
    <div class="head back">
      <span>To go back to this version, set these attributes in your resource, and keep its others.</span>
      <div class="more"><${Copy} text=${attributes}>Copy attributes</${Copy}></div>
    </div>
    <${HCL} text=${attributes} />
  `
