import { html, useState } from '../vendor/preact.js'
import { cluster } from '../lib/cluster.js'
import { duration } from '../lib/format.js'
import { moment } from '../lib/plot.js'
import { Failure, Panel, linkTo, usePolled } from '../lib/ui.js'
import { selectPeriod } from './plots.js'

const firstRows = 10
const moreRows = 100

// PastProblems lists the problems that have ended: all, or those of the objects with a name and one of some kinds.
export function PastProblems({ kinds, namespace = '', name = '' }) {
  const { value, error } = usePolled(`/v1/problems?${new URLSearchParams({ namespace, name })}`, 15e3)
  const [limit, setLimit] = useState(firstRows)
  const items = (value?.items ?? []).filter(r => r.ended_at && (!kinds || kinds.includes(r.problem.object.kind)))

  if (!items.length && !error) return null

  return html`
    <${Panel} title="Resolved problems" note="last 30 days" more=${items.length}>
      <${Failure} error=${error} />
      <div class="scroll">
        <table>
          <thead><tr><th>Start</th><th>End</th><th>Duration</th><th>Object</th><th>Problem</th></tr></thead>
          <tbody>${items.slice(0, limit).map(item => html`<${Row} ...${item} />`)}</tbody>
        </table>
      </div>
      ${
        items.length > limit &&
        html`<p class="rest"><button onClick=${() => setLimit(limit + moreRows)}>Show more</button></p>`
      }
    </${Panel}>
  `
}

function Row({ problem, ended_at, count }) {
  const { kind, namespace, name } = problem.object
  const [from, to] = [problem.since, ended_at].map(Date.parse)
  const text = `${kind.toLowerCase()} ${namespace ? `${namespace}/` : ''}${name}`

  // A server has no page, but its machine may also be a node.
  const page = linkTo(kind === 'Server' && cluster.nodes.find('', name) ? 'Node' : kind, namespace, name)

  return html`
    <tr>
      <td class="amount">${moment(from, true)}</td>
      <td class="amount">${moment(to, true)}</td>
      <td class="amount">${count > 1 && `${count} times in `}${duration(to - from)}</td>
      <td class="amount">${page ? html`<a href=${page + selectPeriod(from, to)}>${text}</a>` : text}</td>
      <td>${problem.message}<div class="soft fields">${problem.detail}</div></td>
    </tr>
  `
}
