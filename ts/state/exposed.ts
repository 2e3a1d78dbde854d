// The namespaces and counters that have opted in to the HTTP API and the command line.
import { perProcess } from '../common/per-process.ts'
import type { State } from './state.ts'

/** @internal The namespaces and counters that one member exposes, by name. */
export interface Exposed {
  readonly namespaces: Map<string, State>
  readonly counters: Map<string, { entries(options: { prefix: string }): [string, number][] }>
}

const exposed = perProcess('exposed', () => new WeakMap<object, Exposed>())

/** @internal Returns what a member exposes. `root` is its `cluster.state`. */
export const exposedBy = (root: object): Exposed =>
  exposed.getOrInsertComputed(root, () => ({ namespaces: new Map(), counters: new Map() }))

/**
 * @internal Adds a namespace or counter to the exposed ones, or removes it, according to the option `expose`.
 * If the option is undefined, nothing changes.
 */
export function setExposed<T>(all: Map<string, T>, name: string, one: T, expose: boolean | undefined): void {
  if (expose === true) all.set(name, one)
  else if (expose === false) all.delete(name)
}
