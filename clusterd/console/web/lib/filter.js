import { describeReason, findState } from './state.js'

/** @import { Row } from './cluster.js' */

// No list prints these fields, and their digits and words would match by chance.
const unsearched = /^(uid|message|origin|rollout|snapshots|since|created|next|size|cpu|memory)$|_at$/

/**
 * listValues returns the texts and numbers in a value.
 * @param {unknown} value
 * @returns {string[]}
 */
function listValues(value) {
  if (typeof value === 'string' || typeof value === 'number') return [String(value)]
  if (typeof value !== 'object' || !value) return []

  return Object.entries(value).flatMap(([field, inner]) => (unsearched.test(field) ? [] : listValues(inner)))
}

/**
 * listNames returns the ways in which pages and commands name an object.
 * @param {string} kind
 * @param {Row} row
 */
function listNames(kind, { namespace, name }) {
  const names = namespace ? [name, `${namespace}/${name}`] : [name]
  return names.flatMap(text => [text, `${kind}/${text}`, `${kind}:${text}`])
}

/** @param {string} filter */
const splitFilter = filter => filter.toLowerCase().split(/\s+/).filter(Boolean)

/**
 * matchesFilter reports whether an object matches all words of a filter. A word is a part of anything that the object
 * has or a page prints, or of one field or label as in node:w3. A leading minus negates it.
 * @param {string} kind
 * @param {Row} row
 * @param {string} filter
 * @param {string} [printed] What the page shows of the object.
 */
export function matchesFilter(kind, row, filter, printed = '') {
  const { state, reason, activity } = findState(kind, row)
  const labels = Object.entries(row.labels ?? {}).map(label => label.join('='))
  const health = [state, activity, reason, describeReason(kind, row)]
  const parts = [...listNames(kind, row), ...listValues(row), ...labels, ...health, printed]
  const all = parts.join(' ').toLowerCase()

  /** @type {Row} */
  const fields = { ...row.labels, ...row, state, [kind]: row.name }

  /** @param {string} word */
  const has = word => {
    if (word === 'healthy') return state === word // it is also a part of the reason unhealthy

    const [, field, value] = word.match(/^([a-z_]+):(.*)$/) ?? []
    const inField = Object.hasOwn(fields, field) && listValues(fields[field]).join(' ').toLowerCase().includes(value)

    return inField || all.includes(word)
  }

  return splitFilter(filter).every(word => (/^-./.test(word) ? !has(word.slice(1)) : has(word)))
}

/**
 * rankMatch returns 0 for an object that a filter names exactly, 1 if it names its beginning, and otherwise 2.
 * @param {string} kind
 * @param {Row} row
 * @param {string} filter
 */
export function rankMatch(kind, row, filter) {
  const names = listNames(kind, row)
  const wanted = splitFilter(filter)
  if (wanted.some(word => names.includes(word))) return 0

  return wanted.some(word => row.name.startsWith(word)) ? 1 : 2
}
