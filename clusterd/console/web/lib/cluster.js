import { signal } from '../vendor/preact.js'
import { compare } from './format.js'
import { getKey } from './session.js'

// Pod is a pod as the feed describes it.
class Pod {
  constructor([
    uid,
    namespace,
    name,
    app,
    job,
    node,
    state,
    reason,
    revision,
    created,
    restarts,
    cpu,
    memory,
    hasEnded,
    devices,
  ]) {
    Object.assign(this, {
      uid,
      namespace,
      name,
      app,
      job,
      node,
      state,
      reason,
      revision,
      created,
      restarts,
      cpu,
      memory,
      hasEnded,
      devices,
    })
  }
}

// Table has the objects of one kind. Reading it in a component makes the component follow its changes.
class Table {
  #rows = new Map() // by UID
  #version = signal(0)
  #sorted = null

  // subscribe makes the component that is being drawn follow the changes of the table.
  subscribe() {
    return this.#version.value
  }

  get size() {
    this.subscribe()
    return this.#rows.size
  }

  // all returns the objects, sorted by namespace and name.
  all() {
    this.subscribe()
    this.#sorted ??= [...this.#rows.values()].sort(compareObjects)

    return this.#sorted
  }

  values() {
    this.subscribe()
    return this.#rows.values()
  }

  find(namespace, name) {
    this.subscribe()

    for (const row of this.#rows.values()) {
      if (row.name === name && (row.namespace ?? '') === (namespace ?? '')) return row
    }
  }

  peek(uid) {
    return this.#rows.get(uid)
  }

  change(rows, gone) {
    for (const row of rows) this.#rows.set(row.uid, row)
    for (const uid of gone) this.#rows.delete(uid)

    this.#sorted = null
    this.#version.value++
  }

  clear() {
    this.#rows.clear()
    this.#sorted = null
    this.#version.value++
  }
}

const compareObjects = (a, b) => compare(a.namespace ?? '', b.namespace ?? '') || compare(a.name, b.name)

// Pods also finds the pods of a node, an app or a job without a search.
class Pods extends Table {
  #groups = new Map() // 'node/w1', 'app/shop/web' → UID → pod
  touched = new Set() // nodes whose pods have changed since the map was drawn

  #keys({ namespace, node, app, job }) {
    return [node && `node/${node}`, app && `app/${namespace}/${app}`, job && `job/${namespace}/${job}`].filter(Boolean)
  }

  of(key) {
    this.subscribe()
    return [...(this.#groups.get(key)?.values() ?? [])].sort((a, b) => compare(a.name, b.name))
  }

  onNode(name) {
    this.subscribe()
    return this.#groups.get(`node/${name}`)?.values() ?? []
  }

  // liveOn returns the pods of a node that have not ended.
  liveOn(name) {
    return [...this.onNode(name)].filter(p => !p.hasEnded)
  }

  change(rows, gone) {
    const pods = rows.map(r => new Pod(r))
    for (const uid of gone) this.#remove(this.peek(uid))

    for (const p of pods) {
      this.#remove(this.peek(p.uid))

      for (const key of this.#keys(p)) {
        if (!this.#groups.has(key)) this.#groups.set(key, new Map())
        this.#groups.get(key).set(p.uid, p)
      }

      this.touched.add(p.node)
    }

    super.change(pods, gone)
  }

  #remove(p) {
    if (!p) return

    for (const key of this.#keys(p)) {
      const group = this.#groups.get(key)
      group.delete(p.uid)
      if (!group.size) this.#groups.delete(key)
    }

    this.touched.add(p.node)
  }

  clear() {
    this.#groups.clear()
    super.clear()
  }
}

// cluster is the state of the cluster that the user may see.
export const cluster = {
  apps: new Table(),
  jobs: new Table(),
  nodes: new Table(),
  nodepools: new Table(),
  servers: new Table(),
  services: new Table(),
  routes: new Table(),
  volumes: new Table(),
  images: new Table(),
  namespaces: new Table(),
  pods: new Pods(),
  problems: new Table(), // as in clusterd status; those of machines come first
  notes: new Table(), // as in clusterd status
  states: new Table(), // of the objects that are not healthy, by a UID such as app/shop/web
  synced: signal(false), // all objects have arrived
  problem: signal(''), // why the cluster is not connected
  passive: signal(''), // the warning of a restored cluster that has not been activated
  stale: signal(''), // why the objects are the last known state, and its age
  now: signal(Date.now()),
  me: signal(null),
}

// findState returns the state that the server gives an object of a kind such as 'app', or nothing if it is healthy.
export function findState(kind, { namespace, name }) {
  cluster.states.subscribe()
  return cluster.states.peek([kind, namespace, name].filter(Boolean).join('/'))
}

// isNodeDown reports whether a node has failed. A node that has left the cluster has not.
export const isNodeDown = node => !['ready', 'joining', 'left'].includes(node.verdict)

let lastWrite = { text: '', heldUntil: 0 }

// describeLastWrite returns a text that changes after each write of a declared object. Pages then read the records of
// changes again, which the server has to scan. So the text stays for a second for each thousand objects.
export function describeLastWrite() {
  let last = ''
  let count = 0

  for (const kind of ['apps', 'jobs', 'services', 'routes', 'volumes', 'namespaces']) {
    const table = cluster[kind]
    count += table.size

    for (const o of table.values()) {
      if (o.written_at > last) last = o.written_at
    }
  }

  const text = `${last} ${count}`

  // Reading the clock of the cluster renders the page again when it ticks.
  if (text !== lastWrite.text && Math.max(cluster.now.value, Date.now()) >= lastWrite.heldUntil) {
    lastWrite = { text, heldUntil: Date.now() + 1000 * Math.floor(count / 1000) }
  }

  return lastWrite.text
}

let socket = null
const logs = new Map() // ID → the request and its listener
let lastLog = 0

// follow keeps the cluster up to date. It reconnects by itself.
export function follow() {
  socket = new WebSocket(`ws://${location.host}/console/feed`, ['clusterd-console', `key.${getKey()}`])

  let isFirst = true

  socket.onopen = () =>
    logs.forEach(l => {
      l.listener({ isRestart: true }) // the console sends the last lines again
      socket.send(JSON.stringify({ log: l.request }))
    })

  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data)
    if (message.log) return logs.get(message.log.id)?.listener(message.log)
    if (isFirst) clearTables() // the console sends everything again

    isFirst = false
    applyChanges(message)
  }

  socket.onclose = () => {
    cluster.problem.value = 'The console does not respond. Run clusterd ui again, and open its link.'
    cluster.stale.value = ''
    setTimeout(follow, 1000)
  }
}

function clearTables() {
  for (const table of Object.values(cluster)) table.clear?.()
  cluster.synced.value = false
}

function applyChanges({ rows = {}, gone = {}, synced, lost = '', stale = '', passive = '' }) {
  for (const kind of new Set([...Object.keys(rows), ...Object.keys(gone)])) {
    cluster[kind]?.change(rows[kind] ?? [], gone[kind] ?? [])
  }

  cluster.synced.value ||= synced // large changes arrive in parts, and only the last one says so
  cluster.problem.value = lost
  cluster.stale.value = stale
  cluster.passive.value = passive
}

setInterval(() => {
  cluster.now.value = Date.now()
}, 1000)

// openLog calls listener with new lines of the requested log, until the returned function is called. After
// { isRestart: true }, the log begins again.
export function openLog(request, listener) {
  const id = ++lastLog
  request = { ...request, id }
  logs.set(id, { request, listener })
  if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify({ log: request }))

  return () => {
    logs.delete(id)
    if (socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify({ close: id }))
  }
}
