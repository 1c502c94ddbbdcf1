import { html, useEffect, useRef, useState } from '../vendor/preact.js'
import { cluster } from './cluster.js'
import { toSentence } from './format.js'
import { call } from './session.js'

// All data of a page is a Load: a table of the feed, a log, or what useLoad returns. Notice puts its status into words,
// so that no page takes "I could not look" for "there is nothing".

/**
 * @template [T=any]
 * @typedef {object} Load
 * @property {'loading' | 'ready' | 'forbidden' | 'gone' | 'failed'} status
 * @property {T} [value] Set if it is ready. After a failure, it is the last known value.
 * @property {string} [error] Why it is forbidden, gone or has failed.
 * @property {string} [missing] What the value lacks, such as "no answer from w2".
 */

const defaultInterval = 5000 // ms
const retryInterval = 2000

/**
 * toFailure returns the Load after an error of the API.
 * @param {{ status?: number, message: string }} error
 * @param {any} [lastValue]
 * @returns {Load}
 */
export function toFailure({ status, message }, lastValue) {
  if (status === 403) return { status: 'forbidden', error: message }
  if (status === 404) return { status: 'gone', error: message }

  return { status: 'failed', error: message, value: lastValue }
}

/**
 * describeUnreachable returns what an answer of the API lacks, because nodes did not answer the server.
 * @param {{ unreachable?: string[] }} answer
 */
function describeUnreachable({ unreachable = [] }) {
  const named = 3
  const more = unreachable.length > named ? ` and ${unreachable.length - named} more` : ''

  return unreachable.length ? `no answer from ${unreachable.slice(0, named).join(', ')}${more}` : undefined
}

/**
 * useLoad reads a path of the API, and reads it again after each interval while the page is visible, when a key
 * changes, and soon after a failure. Without a path it reads nothing, and stays loading.
 * @param {string | string[] | false | undefined} path Several paths give a list of answers.
 * @param {object} [options]
 * @param {number} [options.interval] In milliseconds. Infinity is for an answer that depends only on the body.
 * @param {unknown[]} [options.keys]
 * @param {unknown} [options.body] Makes the request a POST.
 * @returns {Load}
 */
export function useLoad(path, { interval = defaultInterval, keys = [], body } = {}) {
  const request = `${path} ${JSON.stringify(body)}`
  const [last, setLast] = useState({})
  const reader = useRef()

  useEffect(() => {
    if (!path) return

    const sendTo = (/** @type {string} */ one) => call(body ? 'POST' : 'GET', one, body)
    const send = () => (Array.isArray(path) ? Promise.all(path.map(sendTo)) : sendTo(path))
    const started = startReader(send, interval, load => setLast({ request, load }))
    reader.current = started

    return started.stop
  }, [request])

  useEffect(() => reader.current?.read(), [request, ...keys])

  return last.request === request ? last.load : { status: 'loading' }
}

/**
 * startReader repeats a request after the first call of read. One request is under way at a time, so that answers come
 * in order, and frequent changes cost no more than that.
 * @param {() => Promise<any>} send
 * @param {number} interval
 * @param {(load: Load) => void} show
 */
function startReader(send, interval, show) {
  /** @type {Load} */
  let load = { status: 'loading' }
  let timer = 0
  let isReading = false
  let isOutdated = false
  let isStopped = false

  const readIfVisible = () => {
    if (document.hidden) {
      timer = setTimeout(readIfVisible, 1000)
    } else {
      read()
    }
  }

  const read = () => {
    isOutdated = isReading
    if (isReading || isStopped) return

    clearTimeout(timer)
    isReading = true

    send().then(
      value => finish({ status: 'ready', value, missing: describeUnreachable(value) }),
      error => finish(toFailure(error, load.value)),
    )
  }

  /** @param {Load} result */
  const finish = result => {
    isReading = false
    if (isStopped) return

    load = result
    show(load)

    const delay = load.status === 'failed' ? retryInterval : interval
    if (isOutdated) {
      read()
    } else if (delay < Infinity) {
      timer = setTimeout(readIfVisible, delay)
    }
  }

  const stop = () => {
    isStopped = true
    clearTimeout(timer)
  }

  return { read, stop }
}

/**
 * isComplete reports whether a page may state something about all that a Load stands for.
 * @param {Load} load
 */
export const isComplete = load => load.status === 'ready' && !load.missing

/**
 * Notice says why data is not shown, or not all of it. It shows empty only if it is known that there is nothing.
 * @param {object} props
 * @param {Load} props.load
 * @param {string} props.what The data, such as "the apps".
 * @param {unknown} [props.empty] What to say, if the page has found nothing in the value.
 */
export function Notice({ load, what, empty }) {
  if (isComplete(load)) return empty ? html`<p class="rest" data-status="empty">${empty}</p>` : null

  const status = load.status === 'ready' ? 'incomplete' : load.status

  return html`<p class="notice" data-status=${status}>${describeLoad(load, what)}</p>`
}

/**
 * @param {Load} load
 * @param {string} what
 */
function describeLoad({ status, value, error, missing }, what) {
  const cause = cluster.problem.value ? '' : toSentence(error) // the banner has the cause of an outage

  switch (status) {
    case 'loading':
      return `Loading ${what}…`
    case 'forbidden':
      return `You may not read ${what}.`
    case 'gone':
      return toSentence(error)
    case 'failed':
      return value ? `Could not update ${what}: this may be outdated. ${cause}` : `Could not load ${what}. ${cause}`
    default:
      return toSentence(`${what} may be incomplete: ${missing}`)
  }
}
