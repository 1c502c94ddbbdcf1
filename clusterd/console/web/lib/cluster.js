import { signal } from '../vendor/preact.js'
import { getKey } from './session.js'

// Pod is a pod as the feed describes it.
class Pod {
  constructor([uid, namespace, name, app, job, node, state, reason, revision, created, restarts, cpu, memory]) {
    Object.assign(this, { uid, namespace, name, app, job, node, state, reason, revision, created, restarts, cpu, memory })
  }
}

// Table has the objects of one kind. Reading it in a component makes the component follow its changes.
class Table {
  #rows = new Map() // by UID
  #version = signal(0)
  #sorted = null

  get size() { this.#version.value; return this.#rows.size }

  // all returns the objects, sorted by namespace and name.
  all() {
    this.#version.value
    return this.#sorted ??= [...this.#rows.values()].sort((a, b) => compare(a.namespace ?? '', b.namespace ?? '') || compare(a.name, b.name))
  }

  values() { this.#version.value; return this.#rows.values() }

  find(namespace, name) {
    this.#version.value
    for (const row of this.#rows.values()) if (row.name === name && (row.namespace ?? '') === (namespace ?? '')) return row
  }

  peek(uid) { return this.#rows.get(uid) }

  change(rows, gone) {
    for (const row of rows) this.#rows.set(row.uid, row)
    for (const uid of gone) this.#rows.delete(uid)
    this.#sorted = null
    this.#version.value++
  }

  clear() { this.#rows.clear(); this.#sorted = null; this.#version.value++ }
}

const compare = (a, b) => a < b ? -1 : a > b ? 1 : 0

// Pods also finds the pods of a node, an app or a job without a search.
class Pods extends Table {
  #groups = new Map() // 'node/w1', 'app/shop/web' → UID → pod
  touched = new Set() // nodes whose pods have changed since the map was drawn

  #keys = p => [p.node && `node/${p.node}`, p.app && `app/${p.namespace}/${p.app}`, p.job && `job/${p.namespace}/${p.job}`].filter(Boolean)

  of(key) { this.size; return [...this.#groups.get(key)?.values() ?? []].sort((a, b) => compare(a.name, b.name)) }

  count(key) { this.size; return this.#groups.get(key)?.size ?? 0 }

  onNode(name) { this.size; return this.#groups.get(`node/${name}`)?.values() ?? [] }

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

  clear() { this.#groups.clear(); super.clear() }
}

// cluster is the state of the cluster that the user may see.
export const cluster = {
  apps: new Table(), jobs: new Table(), nodes: new Table(), services: new Table(), routes: new Table(), volumes: new Table(), namespaces: new Table(), pods: new Pods(),
  synced: signal(false), // all objects have arrived
  problem: signal(''), // why the cluster is not connected
  now: signal(Date.now()),
  me: signal(null),
}

// isNodeDown reports whether a node has failed. A node that has left the cluster has not.
export const isNodeDown = node => !['ready', 'joining', 'left'].includes(node.verdict)

// describeLastWrite returns a text that changes with each write of a declared object.
export function describeLastWrite() {
  let last = '', count = 0
  for (const table of [cluster.apps, cluster.jobs, cluster.services, cluster.routes, cluster.volumes, cluster.namespaces]) {
    count += table.size
    for (const o of table.values()) if (o.written_at > last) last = o.written_at
  }
  return `${last} ${count}`
}

let socket = null
const logs = new Map() // ID → the request and its listener
let lastLog = 0

// follow keeps the cluster up to date. It reconnects by itself.
export function follow() {
  socket = new WebSocket(`ws://${location.host}/console/feed`, ['clusterd-console', `key.${getKey()}`])
  let isFirst = true
  socket.onopen = () => logs.forEach(l => {
    l.listener({ isRestart: true }) // the console sends the last lines again
    socket.send(JSON.stringify({ log: l.request }))
  })
  socket.onmessage = ({ data }) => {
    const m = JSON.parse(data)
    if (m.log) return logs.get(m.log.id)?.listener(m.log)
    if (isFirst) { // the console sends everything again
      for (const table of Object.values(cluster)) table.clear?.()
      cluster.synced.value = false
      isFirst = false
    }
    for (const kind of new Set([...Object.keys(m.rows ?? {}), ...Object.keys(m.gone ?? {})])) {
      cluster[kind]?.change(m.rows?.[kind] ?? [], m.gone?.[kind] ?? [])
    }
    cluster.synced.value ||= m.synced // large changes arrive in parts, and only the last one says so
    cluster.problem.value = m.lost ?? ''
  }
  socket.onclose = () => {
    cluster.problem.value = 'The console does not respond. Run clusterd ui again, and open its link.'
    setTimeout(follow, 1000)
  }
}

setInterval(() => { cluster.now.value = Date.now() }, 1000)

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
