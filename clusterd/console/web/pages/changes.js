import { html } from '../vendor/preact.js'
import { describeLastWrite } from '../lib/cluster.js'
import { formatAuthor, formatValue } from '../lib/format.js'
import { get } from '../lib/session.js'
import { Age, Choice, Failure, ObjectLink, Origin, Panel, param, setParam, useLoaded } from '../lib/ui.js'

const ranges = [
  ['24h', 'Day'],
  ['168h', 'Week'],
  ['720h', '30 days'],
]

// listSearchWords returns the text of a change in which the filter searches.
function listSearchWords({ verb, object, by, origin }) {
  const run = Object.values(origin ?? {}).join(' ')
  return `${verb} ${object.kind} ${object.namespace ?? ''}/${object.name} ${formatAuthor(by)} ${run}`.toLowerCase()
}

// ChangeList shows the changes that a query selects, also of objects that were deleted since.
export function ChangeList({ query, title = 'Changes', filter = '', more, keys = [] }) {
  const { value: answer, error } = useLoaded(() => get(`/v1/changes?limit=1000&${query}`), [query, ...keys])
  const items = (answer?.items ?? []).filter(change => !filter || listSearchWords(change).includes(filter))

  return html`
    <${Panel} title=${title} class="list" more=${more}>
      <${Failure} error=${error} />
      ${
        items.length > 0 &&
        html`
          <div class="scroll">
            <table>
              <thead><tr><th>When</th><th>What</th><th>Who</th><th>Fields</th></tr></thead>
              <tbody>
                ${items.slice(0, 300).map(
                  c => html`
                    <tr key=${`${c.revision} ${c.object.kind} ${c.object.namespace} ${c.object.name}`}>
                      <td><${Age} at=${c.at} /></td>
                      <td>
                        ${c.verb} ${c.object.namespace && c.object.kind.toLowerCase()}${' '}
                        <${ObjectLink} kind=${c.object.kind} namespace=${c.object.namespace} name=${c.object.name} />
                      </td>
                      <td><${Origin} origin=${c.origin} by=${c.by} /></td>
                      <td class="fields">
                        ${c.fields?.slice(0, 4).map(
                          f => html`
                            <div key=${f.path}>
                              <code>${f.path}</code>${' '}
                              ${f.old !== undefined && html`<del>${formatValue(f.old)}</del>`}${' '}
                              ${f.new !== undefined && html`<ins>${formatValue(f.new)}</ins>`}
                            </div>
                          `,
                        )}
                        ${Object.entries(c.session ?? {}).map(
                          ([name, value]) => html`<div key=${name}><code>${name}</code> ${value}</div>`,
                        )}
                        ${c.fields?.length > 4 && html`<span class="soft">${c.fields.length - 4} more</span>`}
                      </td>
                    </tr>
                  `,
                )}
              </tbody>
            </table>
          </div>
        `
      }
      ${answer && !items.length && html`<p class="rest">${filter ? 'Nothing matches the filter.' : 'No changes.'}</p>`}
    </${Panel}>
  `
}

export function Changes() {
  const since = param('since') || '24h'

  return html`
    <h1>Who changed what</h1>
    <${ChangeList}
      query=${`since=${since}`}
      filter=${param('filter').toLowerCase()}
      keys=${[describeLastWrite()]}
      more=${html`
        <input
          type="search"
          placeholder="Name, person, workspace or run"
          aria-label="Filter"
          value=${param('filter')}
          onInput=${e => setParam('filter', e.target.value)}
        />
        <${Choice}
          label="Time"
          options=${ranges}
          value=${since}
          onChange=${r => setParam('since', r === '24h' ? '' : r)}
        />
      `}
    />
  `
}
