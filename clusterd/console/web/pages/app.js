import { html, useState } from '../vendor/preact.js'
import { cluster } from '../lib/cluster.js'
import { bytes, cores, plural, shortImage, splitSummary, words } from '../lib/format.js'
import { HCL, useHCL } from '../lib/hcl.js'
import { get, objectPath } from '../lib/session.js'
import {
  ActionButton,
  Age,
  Copy,
  Failure,
  Origin,
  Panel,
  PodSquare,
  Trouble,
  param,
  runAction,
  useLoaded,
  useUsage,
} from '../lib/ui.js'
import { ChangeList } from './changes.js'
import { Logs } from './logs.js'
import { Causes, Requests } from './overview.js'
import { Plots } from './plots.js'
import { PastProblems } from './problems.js'

const tabs = [
  ['', 'Now'],
  ['logs', 'Logs', 'l'],
  ['history', 'History', 'h'],
]

export function App({ namespace, name }) {
  const row = cluster.apps.find(namespace, name)
  const path = objectPath('apps', namespace, name)
  const tab = param('tab')
  const { value: app, error } = useLoaded(() => get(path), [path, row])
  const { value: why } = useLoaded(() => get(path + '/why'), [path, row])

  if (!app) return error ? html`<h1>${namespace}/${name}</h1><${Failure} error=${error} />` : html`<h1>${name}</h1>`

  const pods = cluster.pods.of(`app/${namespace}/${name}`)
  const [title, details] = describe(app, why)

  return html`
    <div class="title">
      <div>
        <nav class="crumb" aria-label="Namespace">
          <a href=${`/apps?filter=namespace:${namespace}`}>${namespace}</a> / <b>${name}</b>
          <${Trouble} kind="app" namespace=${namespace} name=${name} />
        </nav>
        <h1>${title}</h1>
        ${details && html`<p class="lead">${details}</p>`}
        <${Addresses} app=${app} />
      </div>
      <${Actions} path=${path} app=${app} pods=${pods} />
    </div>
    <nav class="tabs" aria-label="Views">
      ${tabs.map(
        ([key, text, letter]) => html`
          <a
            key=${key}
            href=${location.pathname + (key && `?tab=${key}`)}
            aria-current=${tab === key ? 'page' : undefined}
            data-key=${letter}
          >
            ${text}
            ${letter && html`<kbd>${letter}</kbd>`}
          </a>
        `,
      )}
    </nav>
    ${renderTab(tab, app, pods, why)}
  `
}

function renderTab(tab, app, pods, why) {
  const { namespace, name } = app.meta
  const containers = listContainers(app.spec)
  const rollout = app.status.rollout ?? {}

  if (tab === 'logs') return html`<${Logs} namespace=${namespace} app=${name} containers=${containers} />`
  if (tab === 'history') return html`<${History} app=${app} />`

  return html`
    ${why?.causes?.length > 0 && html`<${Panel} title="Why" class="why"><${Causes} causes=${why.causes} /></${Panel}>`}
    <${Requests} kind="app" namespace=${namespace} name=${name} />
    ${rollout.phase === 'in_progress' && html`<${Progress} app=${app} pods=${pods} />`}
    <${Plots} path=${objectPath('apps', namespace, name)} apps=${[app]} isRouted=${listRoutesTo(app).length > 0} />
    <div class="grid two">
      <${Declared} app=${app} />
      <${Pods} pods=${pods} namespace=${namespace} revision=${rollout.revision} />
    </div>
    <${Logs} namespace=${namespace} app=${name} containers=${containers} tail=${30} />
    <${Events} events=${why?.events} />
  `
}

// listRoutesTo returns the routes that lead to an app, each with a URL at which the app answers, if it has one.
function listRoutesTo(app) {
  const { namespace, name } = app.meta
  const services = cluster.services.all().filter(s => s.namespace === namespace && s.apps?.includes(name))
  const routes = cluster.routes.all().filter(r => r.namespace === namespace)

  return routes.flatMap(route =>
    services.filter(s => route.services?.includes(s.name)).map(s => ({ route: route.name, url: route.urls?.[s.name] })),
  )
}

const Addresses = ({ app }) => html`
  <p class="addresses">
    ${listRoutesTo(app).map(
      ({ route, url }) => html`
        <span>
          ${url && html`<a class="url" href=${url} target="_blank" rel="noreferrer">${url}</a>`}
          <a class="faint" href=${`/routes/${app.meta.namespace}/${route}`}>route ${route}</a>
        </span>
      `,
    )}
  </p>
`

export const listContainers = spec => [
  'main',
  ...Object.keys(spec.sidecars ?? {}),
  ...(spec.init ?? []).map(container => container.name),
]

// describe returns the state of an app in one sentence, and details.
function describe(app, why) {
  const r = app.status.rollout ?? {}
  const { updated, ready, desired } = app.status
  const are = n => (n === 1 ? 'is' : 'are')

  if (r.held_since) return ['The canary is healthy, and not promoted yet.']
  if (r.phase === 'in_progress') return [`Rolling out: ${updated} of ${plural(desired, 'pod')} ${are(updated)} new.`]

  if (why?.state === 'healthy' && app.status.reason === 'sleeping') {
    if (app.status.metric_problem) return ['Sleeping, and its metric cannot wake it.', why.summary]

    return [`Healthy: sleeping until ${r.metric ? 'there is work' : 'the next request'}.`, why.summary]
  }

  if (why?.state === 'healthy') {
    return [
      `Healthy: ${ready} of ${plural(desired, 'pod')} ${are(ready)} ready.`,
      why.summary.split('; ').slice(1).join('; '),
    ]
  }

  const summary = why?.summary || app.status.message

  return summary ? splitSummary(summary) : [app.meta.name]
}

// Actions change no declared spec, so the next Terraform plan is empty.
function Actions({ path, app, pods }) {
  const { namespace, name } = app.meta
  const r = app.status.rollout ?? {}
  const ready = pods.find(p => p.state === 'ready') ?? pods[0]
  const flag = namespace === 'default' ? '' : ` -n ${namespace}`

  const abortHint =
    `In an emergency: clusterd rollout abort ${name}${flag}. ` + 'The next Terraform apply repeats the change.'

  return html`
    <div class="actions">
      ${
        r.held_since &&
        html`
          <${ActionButton}
            command=${`clusterd rollout promote ${name}${flag}`}
            onClick=${() => runAction(path, a => ({ promote: a.status.rollout.number }))}
          >
            Promote canary
          </${ActionButton}>
        `
      }
      <${ActionButton}
        command=${`clusterd restart ${name}${flag}`}
        confirm=${`Restart all pods of ${name}, a few at a time?`}
        onClick=${() => runAction(path, () => ({ restart: new Date().toISOString() }))}
      >
        Restart
      </${ActionButton}>
      ${
        ready &&
        html`
          <a
            class="button"
            data-key="s"
            href=${shellLink(ready)}
            target="_blank"
            title=${`clusterd exec -it pod/${ready.name}${flag} -- sh`}
          >
            Shell<kbd>s</kbd>
          </a>
        `
      }
      ${
        r.phase === 'in_progress' &&
        app.status.history?.length > 0 &&
        html`<a class="button" href=${`/apps/${namespace}/${name}?tab=history`} title=${abortHint}>Go back</a>`
      }
    </div>
  `
}

export const shellLink = (pod, container) =>
  `/terminal.html?namespace=${pod.namespace}&pod=${pod.name}${container ? `&container=${container}` : ''}`

function Progress({ app, pods }) {
  const r = app.status.rollout
  const update = app.effective?.update ?? {}
  const isNew = p => p.revision === r.revision
  const old = pods.filter(p => !isNew(p) && p.state !== 'ended')
  const next = pods.filter(p => isNew(p) && p.state !== 'ended')
  const ready = pods.filter(p => p.state === 'ready').length
  const onFailure = update.on_failure === 'pause' ? 'the rollout pauses' : 'the previous version is restored'
  const wave = r.wave ? `, wave ${r.wave} of ${r.waves}` : ''
  const oldImage = app.status.history?.[0]?.image
  const change = oldImage && oldImage !== r.image ? `${shortImage(oldImage)} → ${shortImage(r.image)}` : r.reason

  return html`
    <${Panel}
      title=${`Rollout ${r.number}`}
      note=${html`<${Origin} origin=${r.origin} by=${app.meta.written_by} />, <${Age} at=${r.started_at} /> ago`}
      more=${change}
    >
      <div class="progress">
        <div>
          <div class="big">
            ${[...next, ...old]
              .slice(0, 60)
              .map(p => html`<${PodSquare} key=${p.uid} pod=${p} revision=${r.revision} />`)}
          </div>
          <p><b>${ready} ready</b>, ${next.length} of ${app.status.desired} new${wave}</p>
        </div>
        <div>
          ${next
            .filter(p => p.state !== 'ready')
            .slice(0, 4)
            .map(
              p => html`
                <p class="pair" key=${p.uid}>
                  <${PodSquare} pod=${p} revision=${r.revision} />${' '}
                  <a href=${`/pods/${p.namespace}/${p.name}`}>${p.name}</a>${' '}
                  <span class="soft">${words(p.reason || p.state)}</span>
                </p>
              `,
            )}
          ${old
            .filter(p => p.state === 'draining')
            .slice(0, 4)
            .map(
              p => html`
                <p class="pair" key=${p.uid}>
                  <${PodSquare} pod=${p} /> <a href=${`/pods/${p.namespace}/${p.name}`}>${p.name}</a>${' '}
                  <span class="soft">gets no new connections, then stops</span>
                </p>
              `,
            )}
          <p class="pair soft">
            ${old.length ? `${plural(old.length, 'old pod')} left. ` : ''}If the new pods fail, ${onFailure}.
          </p>
        </div>
      </div>
    </${Panel}>
  `
}

function Declared({ app }) {
  const [view, setView] = useState('HCL')
  const last = app.status.history?.find(r => r.spec)
  const previous = last && { kind: 'App', meta: app.meta, spec: last.spec }

  const { value, error } = useHCL(
    [app, ...(previous ? [previous] : [])],
    [app.meta.uid, app.meta.generation, last?.number],
  )

  return html`
    <${Panel}
      title="Declared"
      more=${html`
        <span class="choice" role="group" aria-label="Format">
          ${['HCL', 'Effective'].map(
            v => html`<button key=${v} aria-pressed=${view === v} onClick=${() => setView(v)}>${v}</button>`,
          )}
        </span>
        ${value && html`<${Copy} text=${value[0]} />`}
      `}
    >
      <p class="by">
        <${Origin} origin=${app.meta.origin} by=${app.meta.written_by} /> <${Age} at=${app.meta.written_at} /> ago
      </p>
      <${Failure} error=${error} />
      ${
        view === 'Effective'
          ? html`<pre class="hcl" tabIndex="0">${JSON.stringify(app.effective, null, 2)}</pre>`
          : value && html`<${HCL} text=${value[0]} previous=${value[1]} />`
      }
    </${Panel}>
  `
}

const findApp = pod => (pod?.app ? cluster.apps.find(pod.namespace, pod.app) : undefined)

// isPrimary reports whether a pod, such as db-1-17, is the member that its app names as the primary, such as db-1.
const isPrimary = pod => pod.state !== 'ended' && pod.name.replace(/-\d+$/, '') === findApp(pod)?.primary

// Pods lists the pods of a namespace, or of a node with their apps, with their usage.
export function Pods({ pods, namespace, node, revision, title = 'Pods' }) {
  const usage = useUsage(node ? `node=${node}` : `namespace=${namespace}`)

  return html`
    <${Panel} title=${title} more=${pods.length}>
      <div class="scroll">
        <table>
          <thead>
            <tr>
              <th>Name</th>
              ${node ? html`<th>App</th>` : html`<th>Node</th>`}
              <th>CPU</th>
              <th>Memory</th>
              <th>Age</th>
            </tr>
          </thead>
          <tbody>
            ${pods.slice(0, 100).map(
              p => html`
                <tr key=${p.uid}>
                  <td>
                    <a class="row" href=${`/pods/${p.namespace}/${p.name}`}>
                      <${PodSquare} pod=${p} revision=${revision} />
                      ${p.name}
                    </a>
                    ${isPrimary(p) && html` <b>primary</b>`}
                    ${p.state !== 'ready' && html` <span class="soft">${words(p.reason || p.state)}</span>`}
                    ${p.restarts > 0 && html` <span class="wait">${plural(p.restarts, 'restart')}</span>`}
                  </td>
                  <td>
                    ${
                      node
                        ? p.app && html`<a href=${`/apps/${p.namespace}/${p.app}`}>${p.namespace}/${p.app}</a>`
                        : p.node && html`<a href=${`/nodes/${p.node}`}>${p.node}</a>`
                    }
                  </td>
                  <td class="amount">${usage[p.uid] && cores(usage[p.uid].cpu_millicores)}</td>
                  <td class="amount">${usage[p.uid] && bytes(usage[p.uid].memory)}</td>
                  <td><${Age} at=${p.created} /></td>
                </tr>
              `,
            )}
          </tbody>
        </table>
      </div>
      ${!pods.length && html`<p class="rest">No pods.</p>`}
      ${!node && findApp(pods[0])?.lacks_primary && html`<p class="rest">None of them is the primary.</p>`}
      ${pods.length > 100 && html`<p class="rest">${pods.length - 100} more: clusterd get pods</p>`}
    </${Panel}>
  `
}

export const Events = ({ events }) =>
  events?.length > 0 &&
  html`
    <${Panel} title="Events" class="events">
      <div class="scroll">
        <table>
          <tbody>
            ${[...events].reverse().map(
              (e, i) => html`
                <tr key=${i}>
                  <td><${Age} at=${e.last} /></td>
                  <td class=${e.warning ? 'bad' : 'soft'}>${words(e.reason)}</td>
                  <td>${e.message}${e.count > 1 && ` (${e.count} times)`}</td>
                </tr>
              `,
            )}
          </tbody>
        </table>
      </div>
    </${Panel}>
  `

const phaseClasses = { failed: 'bad', rolled_back: 'bad', paused: 'wait', in_progress: 'tf' }

// renderChange shows how a rollout differs from the one before. blocks has the HCL of all, newest first.
function renderChange(rollout, blocks, i) {
  const previous = blocks[i + 1]
  if (previous && previous !== blocks[i]) return html`<${HCL} text=${blocks[i]} previous=${previous} />`
  if (rollout.reason) return null

  const note = previous ? 'Same declaration; a config, a secret or an image has changed.' : 'The first known version.'

  return html`<p class="rest">${note}</p>`
}

// History shows each rollout with what it changed, who made it, and the HCL to go back.
function History({ app }) {
  const rollouts = [app.status.rollout, ...(app.status.history ?? [])].filter(r => r?.number)
  const { revision, ...meta } = app.meta // statuses also change the revision

  const { value: blocks, error } = useHCL(
    rollouts.map(r => ({ kind: 'App', meta: app.meta, spec: r.spec ?? app.spec })),
    [app.meta.uid, rollouts[0]?.number, rollouts[0]?.phase],
  )

  const { namespace, name } = app.meta
  const canGoBackTo = i => i > 0 && rollouts[i].phase === 'complete' && blocks && blocks[i] !== blocks[0]

  return html`
    <${Failure} error=${error} />
    <${PastProblems} kinds=${['App']} namespace=${namespace} name=${name} />
    <${ChangeList}
      query=${`namespace=${namespace}&kind=App&name=${name}&since=720h`}
      title="Who changed it"
      keys=${[JSON.stringify([meta, app.status.intent])]}
    />
    ${rollouts.map(
      (r, i) => html`
        <${Panel}
          key=${r.number}
          title=${`Rollout ${r.number}`}
          note=${html`
            <span class=${`chip ${phaseClasses[r.phase] ?? ''}`}>${words(r.phase)}</span>${' '}
            <${Origin} origin=${r.origin} />
          `}
          more=${html`
            <${Age} at=${r.started_at} />${' '}
            ${canGoBackTo(i) && html`<${Copy} text=${blocks[i]}>Copy HCL to go back</${Copy}>`}
          `}
        >
          ${r.cause && html`<${Causes} causes=${[r.cause]} />`}
          ${r.reason && html`<p class="rest">${r.reason}</p>`}
          ${blocks && renderChange(r, blocks, i)}
        </${Panel}>
      `,
    )}
  `
}
