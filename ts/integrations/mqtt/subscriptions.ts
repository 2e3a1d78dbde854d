/** A subscription of an MQTT client. */
export interface Subscription {
  topic: string
  qos: number
}

/**
 * A node in the radix tree of MQTT topic filters. Consecutive topic levels without a branch share one node,
 * so that a filter with many levels does not need many nodes.
 */
interface TreeNode<T> {
  /** The topic levels between the parent and this node. */
  levels: string[]
  /** The child nodes, keyed by the first of their topic levels. */
  children?: Map<string, TreeNode<T>> | undefined
  /** The subscriptions whose filter ends at this node, by client. */
  subscribers?: Map<string, T> | undefined
}

/** An index of subscriptions by topic filter, which matches a topic without scanning all of them. */
export class Subscriptions<T extends Subscription> {
  readonly #root: TreeNode<T> = { levels: [] }

  add(client: string, subscription: T): void {
    const levels = subscription.topic.split('/')
    let node = this.#root
    for (let depth = 0; depth < levels.length; depth += node.levels.length) {
      const level = levels[depth] as string
      node.children ??= new Map()
      const child: TreeNode<T> = node.children.get(level) ?? { levels: levels.slice(depth) }
      node.children.set(level, child)
      const mismatchAt = child.levels.findIndex((expected, index) => expected !== levels[depth + index])
      if (mismatchAt !== -1) splitNode(child, mismatchAt)
      node = child
    }
    node.subscribers ??= new Map()
    node.subscribers.set(client, subscription)
  }

  remove(client: string, topic: string): void {
    const levels = topic.split('/')
    let [parent, node] = [this.#root, this.#root]
    for (let depth = 0; depth < levels.length; depth += node.levels.length) {
      const child = node.children?.get(levels[depth] as string)
      if (child === undefined || child.levels.some((expected, index) => expected !== levels[depth + index]))
        return
      parent = node
      node = child
    }
    if (!node.subscribers?.delete(client) || node.subscribers.size > 0) return
    node.subscribers = undefined
    if (node.children?.size) mergeWithOnlyChild(node)
    else {
      parent.children?.delete(node.levels[0] as string)
      if (parent !== this.#root) mergeWithOnlyChild(parent)
    }
  }

  /**
   * Lists the subscriptions that match a topic, with their clients. A leading wildcard matches no `$` topic
   * (MQTT-4.7.2-1).
   */
  match(topic: string): [client: string, subscription: T][] {
    const levels = topic.split('/')
    const found: [string, T][] = []
    const queue: [TreeNode<T>, number][] = [[this.#root, 0]]
    for (const [node, start] of queue) {
      const isMultiLevel = node.levels.at(-1) === '#'
      const depth = start + node.levels.length - Number(isMultiLevel)
      const fits = (expected: string, index: number): boolean =>
        expected === '+' || expected === levels[start + index] || start + index === depth
      if (depth > levels.length || !node.levels.every(fits)) continue
      if (isMultiLevel || depth === levels.length)
        for (const entry of node.subscribers ?? []) found.push(entry)
      if (isMultiLevel || node.children === undefined) continue
      const wildcards = depth === 0 && topic.startsWith('$') ? [] : ['+', '#']
      for (const level of new Set([levels[depth] ?? '#', ...wildcards])) {
        const child = node.children.get(level)
        if (child !== undefined) queue.push([child, depth])
      }
    }
    return found
  }
}

/** Returns a function that checks whether a topic matches any of these filters. */
export function createTopicMatcher(filters: Iterable<string>): (topic: string) => boolean {
  const all = new Subscriptions()
  for (const topic of filters) all.add('', { topic, qos: 0 })
  return (topic) => all.match(topic).length > 0
}

/** Splits a node, moving its levels from `index` onward into a new child. */
function splitNode<T>(node: TreeNode<T>, index: number): void {
  const rest = { ...node, levels: node.levels.slice(index) }
  node.levels = node.levels.slice(0, index)
  node.children = new Map([[rest.levels[0] as string, rest]])
  node.subscribers = undefined
}

/** Merges a node that has no subscriptions with its only child. */
function mergeWithOnlyChild<T>(node: TreeNode<T>): void {
  if (node.subscribers !== undefined || node.children?.size !== 1) return
  const [{ levels, children, subscribers }] = [...node.children.values()] as [TreeNode<T>]
  Object.assign(node, { levels: node.levels.concat(levels), children, subscribers })
}
