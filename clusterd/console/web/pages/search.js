import { html, useEffect, useRef, useState } from '../vendor/preact.js'
import { cluster } from '../lib/cluster.js'
import { words } from '../lib/format.js'
import { go, linkTo, matchesText } from '../lib/ui.js'

// menu lists the pages: path, name, and the key that opens the page after "g".
export const menu = [
  ['', 'Overview', 'o'],
  ['apps', 'Apps', 'a'],
  ['jobs', 'Jobs', 'j'],
  ['nodes', 'Nodes', 'n'],
  ['services', 'Services', 's'],
  ['routes', 'Routes', 'r'],
  ['volumes', 'Volumes', 'v'],
  ['images', 'Images', 'i'],
  ['changes', 'Changes', 'c'],
]

const kinds = [
  ['App', 'apps'],
  ['Job', 'jobs'],
  ['Service', 'services'],
  ['Route', 'routes'],
  ['Node', 'nodes'],
  ['Volume', 'volumes'],
  ['Pod', 'pods'],
]

const shown = 12

function find(text) {
  if (!text.trim()) return menu.map(([path, name]) => ({ name, href: '/' + path, kind: 'Page' }))

  const found = []
  for (const [kind, table] of kinds) {
    for (const o of cluster[table].values()) {
      if (found.length >= shown) return found

      if (matchesText(o, text)) {
        found.push({
          kind,
          name: o.namespace ? `${o.namespace}/${o.name}` : o.name,
          href: linkTo(kind, o.namespace, o.name),
          note: words(o.reason || o.verdict || o.state),
        })
      }
    }
  }

  return found
}

// Search finds any object. The keyboard is enough: arrows, Enter and Escape.
export function Search({ onClose }) {
  const [text, setText] = useState('')
  const [at, setAt] = useState(0)
  const dialog = useRef()
  const results = find(text)

  useEffect(() => {
    dialog.current.showModal()
  }, [])

  const open = r => {
    onClose()
    if (r) go(r.href)
  }

  const press = event => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key]
    if (step) {
      event.preventDefault()
      setAt((at + step + results.length) % Math.max(1, results.length))
    }

    if (event.key === 'Enter') {
      event.preventDefault()
      open(results[at])
    }
  }

  return html`
    <dialog
      class="search"
      ref=${dialog}
      aria-label="Search"
      onClose=${onClose}
      onClick=${e => e.target === dialog.current && onClose()}
    >
      <input
        role="combobox"
        aria-expanded="true"
        aria-controls="results"
        aria-activedescendant=${`result-${at}`}
        aria-label="Find anything"
        autofocus
        placeholder="web, app:web, node:w3, -ready"
        value=${text}
        onInput=${e => {
          setText(e.target.value)
          setAt(0)
        }}
        onKeyDown=${press}
      />
      <ul id="results" role="listbox">
        ${results.map(
          (r, i) => html`
            <li
              key=${r.href}
              id=${`result-${i}`}
              role="option"
              aria-selected=${i === at}
              onMouseEnter=${() => setAt(i)}
              onClick=${() => open(r)}
            >
              <span class="soft">${r.kind}</span> ${r.name} <span class="faint">${r.note}</span>
            </li>
          `,
        )}
      </ul>
      ${!results.length && html`<p class="rest">Nothing found.</p>`}
    </dialog>
  `
}

const keys = [
  ['/', 'Search'],
  ...menu.map(([, name, key]) => [`g ${key}`, name]),
  ['j  k', 'Next or previous row'],
  ['l', 'Logs'],
  ['h', 'History'],
  ['s', 'Shell'],
  ['t', 'Light or dark theme'],
  ['?', 'All keys'],
]

export function Keys({ onClose }) {
  const dialog = useRef()

  useEffect(() => {
    dialog.current.showModal()
  }, [])

  return html`
    <dialog
      class="keys"
      ref=${dialog}
      aria-label="Keys"
      onClose=${onClose}
      onClick=${e => e.target === dialog.current && onClose()}
    >
      <h2>Keys</h2>
      <dl>
        ${keys.map(([key, text]) => html`<dt key=${key}><kbd>${key}</kbd></dt><dd key=${key + text}>${text}</dd>`)}
      </dl>
      <form method="dialog"><button autofocus>Close</button></form>
    </dialog>
  `
}
