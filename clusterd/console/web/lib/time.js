import { html } from '../vendor/preact.js'
import { cluster } from './cluster.js'
import { duration } from './format.js'

/**
 * Age shows how long ago a time is.
 * @param {{ at?: string | number }} props A time of the API, or seconds since 1970.
 */
export function Age({ at }) {
  if (!at || String(at).startsWith('0001')) return ''

  const time = typeof at === 'number' ? at * 1000 : Date.parse(at)

  return html`
    <time dateTime=${new Date(time).toISOString()} title=${new Date(time).toLocaleString()}>
      ${duration(cluster.now.value - time)}
    </time>
  `
}
