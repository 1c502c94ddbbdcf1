import { html, useEffect, useRef, useState } from '../vendor/preact.js'
import { openLog } from '../lib/cluster.js'
import { compare } from '../lib/format.js'
import { Panel, param, setParam } from '../lib/ui.js'

const kept = 5000 // lines
const shown = 1000
const colours = /\x1b\[[0-9;]*[A-Za-z]/g // escape sequences for terminals
const redrawInterval = 200 // ms

// Logs follows the merged logs of an app, a job or a pod. It scrolls only while the end is visible.
export function Logs({ namespace, app, job, pod, containers = ['main'], tail = 200, title = 'Logs' }) {
  const [lines, setLines] = useState([])
  const [error, setError] = useState('')
  const box = useRef()
  const isAtEnd = useRef(true)
  const count = useRef(0)
  const filter = param('log')
  const container = param('container')

  useEffect(() => {
    setLines([])
    setError('')

    let waiting = []
    let timer

    const show = () => {
      timer = undefined

      const added = waiting
      waiting = []

      setLines(before => {
        const all = before.concat(added)
        // Lines of several pods arrive in batches, so only the last ones may be out of order.
        all.sort((a, b) => compare(a[1], b[1]))

        return all.length > kept ? all.slice(-kept) : all
      })
    }

    const close = openLog({ namespace, app, job, pod, container: container || undefined, tail }, m => {
      if (m.isRestart) {
        waiting = []
        setLines([])
        setError('')
      }

      if (m.error) setError(m.error)
      for (const line of m.lines ?? []) waiting.push([...line, ++count.current]) // the number identifies the line
      if (waiting.length) timer ??= setTimeout(show, redrawInterval)
    })

    return () => {
      clearTimeout(timer)
      close()
    }
  }, [namespace, app, job, pod, container])

  useEffect(() => {
    if (isAtEnd.current && box.current) box.current.scrollTop = box.current.scrollHeight
  })

  const matching = filter
    ? lines.filter(l => l[2].toLowerCase().includes(filter.toLowerCase()) || l[0].includes(filter))
    : lines

  const prefix = app ?? job
  const shorten = name => (prefix && name.startsWith(prefix + '-') ? name.slice(prefix.length + 1) : name)

  const noteScroll = () => {
    const b = box.current
    if (b) isAtEnd.current = b.scrollHeight - b.scrollTop - b.clientHeight < 30
  }

  return html`
    <${Panel}
      title=${title}
      note=${pod ? pod : 'of all pods'}
      class="logs"
      more=${html`
        ${
          containers.length > 1 &&
          html`
            <select
              aria-label="Container"
              value=${container || 'main'}
              onChange=${e => setParam('container', e.target.value === 'main' ? '' : e.target.value)}
            >
              ${containers.map(c => html`<option key=${c}>${c}</option>`)}
            </select>
          `
        }
        <input
          type="search"
          placeholder="Filter lines"
          aria-label="Filter lines"
          value=${filter}
          onInput=${e => setParam('log', e.target.value)}
        />
      `}
    >
      ${error && html`<p class="failure" role="alert">${error}</p>`}
      <div class="lines" ref=${box} tabIndex="0" role="log" aria-live="off" onScroll=${noteScroll}>
        ${matching.slice(-shown).map(
          ([name, at, text, number]) => html`
            <div key=${number}>
              <time>${at.slice(11, 23)}</time>
              ${!pod && html`<span class="name">${shorten(name)}</span>`}
              <span>${text.replace(colours, '')}</span>
            </div>
          `,
        )}
        ${
          !matching.length &&
          html`<p class="rest">${lines.length ? 'No line matches the filter.' : 'No lines yet.'}</p>`
        }
      </div>
    </${Panel}>
  `
}
