import { html, useState } from '../vendor/preact.js'
import { formatValue, plural } from '../lib/format.js'
import { call, objectPath } from '../lib/session.js'
import { Failure, ObjectLink, Panel } from '../lib/ui.js'

function describeRolls({ pods, strategy, max_parallel, outage }) {
  const pace = strategy === 'recreate' ? 'all at once' : `${max_parallel} at a time`
  const warning = outage ? ' The app is unavailable in between.' : ''

  return `Replaces ${plural(pods, 'pod')}, ${pace}.${warning}`
}

// Effects shows what a write would do to the running cluster.
export function Effects({ effects: e }) {
  const bad = (e.errors ?? []).concat(e.warnings ?? [])
  const nodes = Object.entries(e.placement?.nodes ?? {})
  const refused = nodes.filter(([, why]) => why)

  return html`
    <${Panel} title="Effects" class="effects">
      ${e.errors?.map(x => html`<p class="failure" key=${x.path}>${x.path}: ${x.message}</p>`)}
      ${e.warnings?.map(w => html`<p class="warning" key=${w.summary + w.path}><b>${w.summary}</b> ${w.message}</p>`)}
      ${
        e.rolls
          ? html`<p>${describeRolls(e.rolls)}</p>`
          : !bad.length && html`<p>${e.changes?.length ? 'No running pod is replaced.' : 'Nothing changes.'}</p>`
      }
      ${e.runs && html`<p>Starts a run of the job.</p>`}
      ${
        e.placement?.wanted > 0 &&
        html`
          <p>
            ${e.placement.fits} of ${plural(e.placement.wanted, 'pod')} ${e.placement.fits === 1 ? 'fits' : 'fit'} now
            ${e.placement.message ? `: ${e.placement.message}` : ''}.
            ${nodes.length > 0 && ` ${plural(nodes.length - refused.length, 'node')} could run one.`}
          </p>
        `
      }
      ${e.quota?.map(
        q => html`
          <p key=${q.resource} class=${q.exceeded ? 'failure' : ''}>
            Quota of ${q.resource}: ${q.before} → ${q.after} of ${q.limit}
          </p>
        `,
      )}
      ${
        e.changes?.length > 0 &&
        html`
          <table>
            <thead><tr><th>Field</th><th>Now</th><th>Then</th></tr></thead>
            <tbody>
              ${e.changes.map(
                c => html`
                  <tr key=${c.path}>
                    <td><code>${c.path.replace(/^spec\./, '')}</code></td>
                    <td><del>${formatValue(c.from)}</del></td>
                    <td><ins>${formatValue(c.to)}</ins></td>
                  </tr>
                `,
              )}
            </tbody>
          </table>
        `
      }
    </${Panel}>
  `
}

// Attributes that matter only to Terraform, not to the cluster.
const terraformOnly = new Set(['id', 'claim', 'adopt', 'wait', 'timeouts', 'on_create_failure', 'unfinished'])
const kinds = { clusterd_app: ['App', 'apps'], clusterd_job: ['Job', 'jobs'] }

// prune returns a value without the fields that are null, at any depth.
function prune(value) {
  if (Array.isArray(value)) return value.map(prune)
  if (!value || typeof value !== 'object') return value

  const fields = Object.entries(value).filter(([, field]) => field !== null)

  return Object.fromEntries(fields.map(([name, field]) => [name, prune(field)]))
}

// readPlan returns the apps and jobs that a Terraform plan creates or changes, and counts the rest.
export function readPlan(plan) {
  const changes = (plan.resource_changes ?? []).filter(
    r => r.mode !== 'data' && r.change.actions.some(a => !['no-op', 'read'].includes(a)),
  )

  return changes.map(r => {
    const kind = kinds[r.type]
    const after = prune(r.change.after ?? {})
    const isWrite = r.change.actions.some(a => a === 'create' || a === 'update')
    const { name, namespace = 'default', labels, ...rest } = after
    const spec = Object.fromEntries(Object.entries(rest).filter(([k]) => !terraformOnly.has(k)))

    return {
      address: r.address,
      actions: r.change.actions.join(', '),
      isReplaced: r.change.actions.length > 1,
      namespace,
      name,
      kind: kind?.[0],
      plural: kind?.[1],
      body: kind && isWrite && name ? { kind: kind[0], meta: { name, namespace, labels }, spec } : null,
    }
  })
}

function describePlan(resources) {
  const pods = resources.reduce((n, r) => n + (r.effects?.rolls?.pods ?? 0), 0)
  const replaced = pods ? `, and ${plural(pods, 'pod')} would be replaced` : ''

  return `${plural(resources.length, 'resource')} would change${replaced}.`
}

// PlanFile shows what a Terraform plan would do to the running cluster.
export function PlanFile() {
  const [resources, setResources] = useState(null)
  const [error, setError] = useState(null)
  const [isOver, setOver] = useState(false)

  const read = async file => {
    setError(null)
    setResources(null)

    try {
      const text = await file.text()
      if (text.startsWith('PK')) {
        throw new Error(
          `This is Terraform's own format. Convert it first: terraform show -json ${file.name} > plan.json`,
        )
      }

      let plan
      try {
        plan = JSON.parse(text)
      } catch {
        throw new Error(
          'This is not a plan. Create one: terraform plan -out=plan.out, then terraform show -json plan.out > plan.json',
        )
      }

      if (!plan.resource_changes && !plan.planned_values) {
        throw new Error('This file has no planned changes. Use the output of terraform show -json for a plan.')
      }

      const found = readPlan(plan)
      setResources(found)

      for (const r of found.filter(r => r.body)) {
        try {
          r.effects = await call('POST', objectPath(r.plural, r.namespace, r.name) + '/plan?nodes=true', r.body)
        } catch (e) {
          r.error = e
        }

        setResources([...found])
      }
    } catch (e) {
      setError(e)
    }
  }

  const drop = event => {
    event.preventDefault()
    setOver(false)
    if (event.dataTransfer.files[0]) read(event.dataTransfer.files[0])
  }

  return html`
    <h1>${resources ? describePlan(resources) : 'What would a Terraform plan do here?'}</h1>
    <label
      class=${`drop ${isOver ? 'over' : ''}`}
      onDragOver=${e => {
        e.preventDefault()
        setOver(true)
      }}
      onDragLeave=${() => setOver(false)}
      onDrop=${drop}
    >
      Drop the output of <code>terraform show -json</code> here, or choose the file.${' '}
      Only its apps and jobs are sent to the cluster, and nothing is written.
      <input
        type="file"
        aria-label="Terraform plan as JSON"
        onChange=${e => e.target.files[0] && read(e.target.files[0])}
      />
    </label>
    <${Failure} error=${error} />
    ${resources?.map(
      r => html`
        <section key=${r.address}>
          <h2 class="resource">
            <code>${r.address}</code> <span class="chip">${r.actions}</span>
            ${r.kind && r.name && html` <${ObjectLink} kind=${r.kind} namespace=${r.namespace} name=${r.name} />`}
          </h2>
          ${
            r.isReplaced &&
            html`
              <p class="warning">The object is deleted and created again: all its pods stop, and new ones start.</p>
            `
          }
          <${Failure} error=${r.error} />
          ${r.effects && html`<${Effects} effects=${r.effects} />`}
        </section>
      `,
    )}
  `
}
