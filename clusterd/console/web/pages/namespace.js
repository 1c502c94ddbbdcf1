import { html } from '../vendor/preact.js'
import { cluster } from '../lib/cluster.js'
import { words } from '../lib/format.js'
import { Rows, useLimit } from '../lib/list.js'
import { Notice, isComplete, useLoad } from '../lib/load.js'
import { Age } from '../lib/time.js'
import { Panel } from '../lib/ui.js'
import { Declared, ObjectPage } from './object.js'

/** @import { Row } from '../lib/cluster.js' */
/** @import { Column } from '../lib/list.js' */
/** @import { View } from './object.js' */

/** @param {{ name: string }} props */
export const Namespace = ({ name }) => html`
  <${ObjectPage}
    kind="namespace"
    name=${name}
    describe=${(/** @type {Row} */ { spec, status }) => status?.message || spec.description || `namespace ${name}`}
    tabs=${[['', 'Now', NamespaceNow]]}
  />
`

/** @param {View} view */
const NamespaceNow = ({ name, object }) => html`
  <div class="grid two">
    <${Quota} object=${object} />
    <${Declared} object=${object} />
  </div>
  <div class="grid two">
    <${Contents} namespace=${name} kind="config" title="Configs" />
    <${Contents} namespace=${name} kind="secret" title="Secrets" />
  </div>
`

/** @param {{ object: Row }} props */
function Quota({ object }) {
  const limits = object.effective?.quota ?? object.spec.quota ?? {}
  const used = object.status?.used ?? {}
  const rows = Object.keys({ ...limits, ...used }).map(uid => ({ uid }))

  /** @type {Column[]} */
  const columns = [
    ['Resource', ({ uid }) => words(uid)],
    ['Used', ({ uid }) => used[uid] ?? 0],
    ['Limit', ({ uid }) => limits[uid] ?? html`<span class="faint">not set</span>`],
  ]

  return html`
    <${Panel} title="Quota">
      <${Rows} rows=${rows} columns=${columns} />
      ${!rows.length && html`<p class="rest">It has no quota, and uses nothing.</p>`}
    </${Panel}>
  `
}

/**
 * Contents lists the configs or secrets of a namespace, with the apps and jobs that use them. It shows no values.
 * @param {{ namespace: string, kind: string, title: string }} props
 */
function Contents({ namespace, kind, title }) {
  const load = useLoad(`/v1/namespaces/${namespace}/${kind}s`, { interval: 15e3 })
  const [rows, more] = useLimit((load.value?.items ?? []).map((/** @type {Row} */ { meta }) => meta))
  const workloads = [cluster.apps, cluster.jobs]
  const knowsUsers = workloads.every(table => isComplete(table.load([], namespace)))

  /** @param {Row} content */
  const listUsers = ({ name }) => {
    const links = workloads.flatMap(table =>
      table
        .all()
        .filter(row => row.namespace === namespace && row.uses?.includes(`${kind}/${name}`))
        .map(row => html`<a class="link" href=${`/${table.plural}/${namespace}/${row.name}`}>${row.name}</a> `),
    )

    return links.length ? links : html`<span class="faint">${knowsUsers ? 'none' : 'unknown'}</span>`
  }

  /** @type {Column[]} */
  const columns = [
    ['Name', ({ name }) => name],
    ['Apps and jobs that use it', listUsers],
    ['Changed', ({ written_at }) => html`<${Age} at=${written_at} />`],
  ]

  return html`
    <${Panel} title=${title}>
      <${Notice} load=${load} what=${`the ${kind}s`} empty=${!rows.length && `No ${kind}s.`} />
      <${Rows} rows=${rows} columns=${columns} />
      ${more}
    </${Panel}>
  `
}
