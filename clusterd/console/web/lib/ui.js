import { html, signal, useEffect, useState } from '../vendor/preact.js'
import { cluster, findState } from './cluster.js'
import { compare, duration, formatAuthor, words } from './format.js'
import { call, get } from './session.js'

// The address contains the whole state of a page, so every view can be shared.
export const route = signal(new URL(location.href))

export function go(href, replace = false) {
  history[replace ? 'replaceState' : 'pushState'](null, '', href)
  route.value = new URL(location.href)
  if (!replace) scrollTo(0, 0)
}

// setParam changes a parameter of the address.
export function setParam(name, value) {
  const url = new URL(route.value)
  if (value) {
    url.searchParams.set(name, value)
  } else {
    url.searchParams.delete(name)
  }

  go(url.pathname + url.search, true)
}

export const param = name => route.value.searchParams.get(name) ?? ''

addEventListener('popstate', () => {
  route.value = new URL(location.href)
})

addEventListener('click', event => {
  const link = event.target.closest?.('a[href^="/"]')
  if (!link || link.target || event.ctrlKey || event.metaKey || event.shiftKey || event.button) return

  event.preventDefault()
  go(link.getAttribute('href'))
})

// linkTo returns the address of an object's page.
export function linkTo(kind, namespace, name) {
  const plural = {
    App: 'apps',
    Job: 'jobs',
    Service: 'services',
    Route: 'routes',
    Node: 'nodes',
    Volume: 'volumes',
    Pod: 'pods',
  }[kind]

  if (!plural) return null

  return namespace ? `/${plural}/${namespace}/${name}` : `/${plural}/${name}`
}

export const ObjectLink = ({ kind, namespace, name }) => {
  const href = linkTo(kind, namespace, name)
  const text = namespace ? `${namespace}/${name}` : name

  return href ? html`<a href=${href}>${text}</a>` : html`<span>${kind.toLowerCase()} ${text}</span>`
}

export const Age = ({ at }) => {
  if (!at || at.startsWith?.('0001')) return ''

  const time = typeof at === 'number' ? at * 1000 : Date.parse(at)

  return html`
    <time dateTime=${new Date(time).toISOString()} title=${new Date(time).toLocaleString()}>
      ${duration(cluster.now.value - time)}
    </time>
  `
}

// describeState returns the colour and the words for the state of an object. A healthy one may still have a reason,
// such as sleeping.
export function describeState(kind, object, healthy = 'ready') {
  const state = findState(kind, object)
  if (state) return [state.state === 'failing' ? 'bad' : 'wait', words(state.reason || state.state)]

  return [object.reason && object.reason !== 'sleeping' ? 'wait' : 'soft', words(object.reason || healthy)]
}

export function State({ kind, object, healthy }) {
  const [colour, text] = describeState(kind, object, healthy)
  return html`<span class=${colour === 'bad' ? 'chip bad' : colour}>${text}</span>`
}

// Trouble says beside the headline of an object that it is failing, and for how long.
export function Trouble({ kind, namespace, name }) {
  const state = findState(kind, { namespace, name })
  if (state?.state !== 'failing') return null

  return html`
    ${' '}
    <span class="chip bad">${words(state.reason)}${state.since && html` for <${Age} at=${state.since} />`}</span>
  `
}

export const Panel = ({ title, note, more, class: style, children }) => html`
  <section class=${`panel ${style ?? ''}`} aria-label=${title}>
    <div class="head">
      <h2>${title}</h2>
      ${note && html`<span class="soft">${note}</span>`}
      <div class="more">${more}</div>
    </div>
    ${children}
  </section>
`

// Choice is a group of buttons, one of which is pressed.
export const Choice = ({ label, options, value, onChange }) => html`
  <span class="choice" role="group" aria-label=${label}>
    ${options.map(
      ([key, text]) => html`
        <button key=${key} aria-pressed=${value === key} onClick=${() => onChange(key)}>${text}</button>
      `,
    )}
  </span>
`

// Origin is the Terraform run, or the user, that has written something.
export const Origin = ({ origin, by }) => {
  const run = origin?.run || origin?.commit?.slice(0, 10)
  const author = formatAuthor(by)
  const text = [run, author && `by ${author}`].filter(Boolean).join(' ')

  return html`
    <span class="origin">
      ${origin?.workspace && html`<span class="chip tf">${origin.workspace}</span> `}
      ${
        /^https?:/.test(origin?.url ?? '')
          ? html`<a href=${origin.url} target="_blank" rel="noreferrer">${text || origin.url}</a>`
          : text
      }
    </span>
  `
}

export const PodSquare = ({ pod, revision }) => {
  const state = pod.state === 'ready' && revision && pod.revision === revision ? 'new' : pod.state
  return html`<i class=${`pod ${state}`} title=${`${pod.name}: ${pod.reason || pod.state}`}></i>`
}

// useLoaded returns what load returns, and loads it again when a key changes. While it loads again, the
// previous value stays.
export function useLoaded(load, keys) {
  const [state, setState] = useState({})

  useEffect(() => {
    let isCurrent = true

    load().then(
      value => isCurrent && setState({ value }),
      error => isCurrent && setState(s => ({ ...s, error })),
    )

    return () => {
      isCurrent = false
    }
  }, keys)

  return state
}

// usePolled returns the value at a path of the API, or the error. It reads it again after each interval, in
// milliseconds, while the page is visible. After an error, the previous value stays. Without a path, it reads nothing.
export function usePolled(path, interval) {
  const [state, setState] = useState({})

  useEffect(() => {
    if (!path) return

    let timer
    let isOpen = true

    const read = async () => {
      const isHidden = document.hidden

      try {
        const value = !isHidden && (await get(path))
        if (value && isOpen) setState({ value })
      } catch (error) {
        if (isOpen) setState(s => ({ ...s, error }))
      }

      if (isOpen) timer = setTimeout(read, isHidden ? 1000 : interval)
    }

    read()

    return () => {
      isOpen = false
      clearTimeout(timer)
    }
  }, [path])

  return state
}

// useUsage returns the current resource usage of pods by UID. The query selects the pods, such as namespace=shop.
export function useUsage(query) {
  const { value } = usePolled(`/v1/usage?${query}`, 5000) // after an error, the columns stay empty

  return Object.fromEntries((value?.items ?? []).map(u => [u.uid, u]))
}

export const Failure = ({ error }) => error && html`<p class="failure" role="alert">${error.message}</p>`

export const Meter = ({ value, limit, text }) => html`
  <span class="meter" title=${text}>
    <i style=${{ width: `${limit ? Math.min(100, (100 * value) / limit) : 0}%` }}></i>
  </span>
`

const step = 100 // rows that a list shows first, and adds on request

// List is a table with a filter. Each column is [title, content, sort key]. The filter and the order are
// part of the address.
export function List({ rows, columns, link, empty, matches }) {
  const [limit, setLimit] = useState(step)
  const filter = param('filter')
  const order = param('sort')
  let shown = filter ? rows.filter(r => matches(r, filter)) : rows
  const column = columns.find(c => c[0] === order.replace(/^-/, ''))

  if (column?.[2]) {
    const sign = order.startsWith('-') ? -1 : 1
    shown = [...shown].sort((a, b) => sign * compare(column[2](a), column[2](b)))
  }

  const directionOf = title => ({ [title]: 'ascending', ['-' + title]: 'descending' })[order]

  return html`
    <div class="tools">
      <input
        type="search"
        placeholder="Filter"
        aria-label="Filter"
        value=${filter}
        onInput=${e => setParam('filter', e.target.value)}
      />
      <span class="soft">${shown.length === rows.length ? rows.length : `${shown.length} of ${rows.length}`}</span>
    </div>
    <div class="scroll">
      <table>
        <thead>
          <tr>
            ${columns.map(
              ([title, , key]) => html`
                <th key=${title} aria-sort=${directionOf(title)}>
                  ${
                    key
                      ? html`
                        <button onClick=${() => setParam('sort', order === title ? '-' + title : title)}>
                          ${title}
                        </button>
                      `
                      : title
                  }
                </th>
              `,
            )}
          </tr>
        </thead>
        <tbody>
          ${shown.slice(0, limit).map(
            r => html`
              <tr key=${r.uid}>
                ${columns.map(
                  ([title, content], i) => html`
                    <td key=${title}>
                      ${i === 0 && link ? html`<a class="row" href=${link(r)}>${content(r)}</a>` : content(r)}
                    </td>
                  `,
                )}
              </tr>
            `,
          )}
        </tbody>
      </table>
    </div>
    ${shown.length === 0 && html`<p class="rest">${rows.length ? 'Nothing matches the filter.' : empty}</p>`}
    ${
      shown.length > limit &&
      html`
        <p class="rest">
          <button onClick=${() => setLimit(limit + step)}>Show ${Math.min(step, shown.length - limit)} more</button>
        </p>
      `
    }
  `
}

// matchesText reports whether an object matches all words of a filter: app:web, node:w3, -ready or a part
// of its name.
export function matchesText(row, filter) {
  return filter
    .toLowerCase()
    .split(/\s+/)
    .filter(Boolean)
    .every(word => {
      const isNot = word.startsWith('-')
      if (isNot) word = word.slice(1)

      const [, field, value] = word.match(/^([a-z_]+):(.*)$/) ?? []
      const text = field ? String(row[field] ?? row.labels?.[field] ?? '') : listSearchWords(row)

      return text.toLowerCase().includes(value ?? word) !== isNot
    })
}

const searchFields = ['namespace', 'name', 'hosts', 'app', 'node', 'state', 'verdict', 'reason', 'image']

// listSearchWords returns the text in which a word without a field is searched.
function listSearchWords(row) {
  const isReady = row.ready !== undefined && row.ready === row.desired
  return [...searchFields.map(field => row[field]), isReady && 'ready'].filter(Boolean).join(' ')
}

// runAction asks the cluster for something that changes no declared spec: a restart, for example.
export async function runAction(path, change) {
  const object = await get(path)
  object.status ??= {}
  object.status.intent = { ...object.status.intent, ...change(object) }

  return call('PUT', path + '/intent', object)
}

// ActionButton runs an action, with its command for the terminal as a hint.
export function ActionButton({ command, confirm: question, onClick, children }) {
  const [state, setState] = useState({})

  const run = async () => {
    if (question && !window.confirm(question)) return

    setState({ busy: true })

    try {
      await onClick()
      setState({})
    } catch (error) {
      setState({ error })
    }
  }

  return html`
    <span class="action">
      <button disabled=${state.busy} title=${command} onClick=${run}>${children}</button>
      ${state.error && html`<span class="failure" role="alert">${state.error.message}</span>`}
    </span>
  `
}

// Copy is a button that copies a text.
export function Copy({ text, children }) {
  const [isDone, setDone] = useState(false)

  const copy = async () => {
    await navigator.clipboard.writeText(text)
    setDone(true)
    setTimeout(() => setDone(false), 1500)
  }

  return html`<button onClick=${copy}>${isDone ? 'Copied' : (children ?? 'Copy')}</button>`
}
