/** A subscription of an MQTT client. */
export interface Subscription {
  topic: string
  qos: number
}

/**
 * A radix tree node. Topic levels that do not branch share one node, so memory grows with the number of
 * filters, not of levels.
 */
interface Branch<T> {
  /** The topic levels between the parent and this node. */
  words: string[]
  /** Child nodes, by their first level. */
  next?: Map<string, Branch<T>> | undefined
  /** The subscriptions whose filter ends at this node, by client. */
  here?: Map<string, T> | undefined
}

/** An index of subscriptions by topic filter, which matches a topic without scanning all of them. */
export class Subscriptions<T extends Subscription> {
  readonly #root: Branch<T> = { words: [] }

  add(client: string, subscription: T): void {
    const words = subscription.topic.split('/')
    let at = this.#root
    for (let depth = 0; depth < words.length; depth += at.words.length) {
      const word = words[depth] as string
      at.next ??= new Map()
      const child: Branch<T> = at.next.get(word) ?? { words: words.slice(depth) }
      at.next.set(word, child)
      const differs = child.words.findIndex((own, index) => own !== words[depth + index])
      if (differs !== -1) split(child, differs)
      at = child
    }
    at.here ??= new Map()
    at.here.set(client, subscription)
  }

  remove(client: string, topic: string): void {
    const words = topic.split('/')
    let [parent, at] = [this.#root, this.#root]
    for (let depth = 0; depth < words.length; depth += at.words.length) {
      const child = at.next?.get(words[depth] as string)
      if (child === undefined || child.words.some((own, index) => own !== words[depth + index])) return
      parent = at
      at = child
    }
    if (!at.here?.delete(client) || at.here.size > 0) return
    at.here = undefined
    if (at.next?.size) merge(at)
    else {
      parent.next?.delete(at.words[0] as string)
      if (parent !== this.#root) merge(parent)
    }
  }

  /**
   * Lists the subscriptions that match a topic, with their clients. A leading wildcard matches no `$` topic
   * (MQTT-4.7.2-1).
   */
  match(topic: string): [client: string, subscription: T][] {
    const words = topic.split('/')
    const found: [string, T][] = []
    const open: [Branch<T>, number][] = [[this.#root, 0]]
    for (const [at, start] of open) {
      const isRest = at.words.at(-1) === '#'
      const depth = start + at.words.length - Number(isRest)
      const fits = (own: string, index: number): boolean =>
        own === '+' || own === words[start + index] || start + index === depth
      if (depth > words.length || !at.words.every(fits)) continue
      if (isRest || depth === words.length) for (const entry of at.here ?? []) found.push(entry)
      if (isRest || at.next === undefined) continue
      const wildcards = depth === 0 && topic.startsWith('$') ? [] : ['+', '#']
      for (const word of new Set([words[depth] ?? '#', ...wildcards])) {
        const child = at.next.get(word)
        if (child !== undefined) open.push([child, depth])
      }
    }
    return found
  }
}

/** Returns a function that checks whether a topic matches any of these filters. */
export function matcherOf(filters: Iterable<string>): (topic: string) => boolean {
  const all = new Subscriptions()
  for (const topic of filters) all.add('', { topic, qos: 0 })
  return (topic) => all.match(topic).length > 0
}

/** Splits a node, moving its levels from `index` onward into a new child. */
function split<T>(node: Branch<T>, index: number): void {
  const rest = { ...node, words: node.words.slice(index) }
  node.words = node.words.slice(0, index)
  node.next = new Map([[rest.words[0] as string, rest]])
  node.here = undefined
}

/** Merges a node that has no subscriptions with its only child. */
function merge<T>(node: Branch<T>): void {
  if (node.here !== undefined || node.next?.size !== 1) return
  const [{ words, next, here }] = [...node.next.values()] as [Branch<T>]
  Object.assign(node, { words: node.words.concat(words), next, here })
}
