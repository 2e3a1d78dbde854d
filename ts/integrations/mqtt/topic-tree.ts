/**
 * A node in the radix tree of MQTT topics or filters. Consecutive topic levels without a branch share one node,
 * so that a topic with many levels does not need many nodes.
 */
interface TreeNode<T> {
  /** The topic levels between the parent and this node. */
  levels: string[]
  /** The child nodes, keyed by the first of their topic levels. */
  children?: Map<string, TreeNode<T>> | undefined
  /** The entries whose topic ends at this node, by ID. */
  entries?: Map<string, T> | undefined
}

/** An index of subscriptions by their filters, or of messages by their topics. A lookup visits only what can match. */
export class TopicTree<T extends { topic: string }> {
  readonly #root: TreeNode<T> = { levels: [] }

  add(id: string, entry: T): void {
    const levels = entry.topic.split('/')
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
    node.entries ??= new Map()
    node.entries.set(id, entry)
  }

  remove(id: string, topic: string): void {
    const levels = topic.split('/')
    let [parent, node] = [this.#root, this.#root]
    for (let depth = 0; depth < levels.length; depth += node.levels.length) {
      const child = node.children?.get(levels[depth] as string)
      if (child === undefined || child.levels.some((expected, index) => expected !== levels[depth + index]))
        return
      parent = node
      node = child
    }
    if (!node.entries?.delete(id) || node.entries.size > 0) return
    node.entries = undefined
    if (node.children?.size) mergeWithOnlyChild(node)
    else {
      parent.children?.delete(node.levels[0] as string)
      if (parent !== this.#root) mergeWithOnlyChild(parent)
    }
  }

  /**
   * In a tree of filters, lists the entries that match a topic. A leading wildcard matches no `$` topic
   * (MQTT-4.7.2-1).
   */
  match(topic: string): [id: string, entry: T][] {
    const levels = topic.split('/')
    const found: [string, T][] = []
    const queue: [TreeNode<T>, number][] = [[this.#root, 0]]
    for (const [node, start] of queue) {
      const isMultiLevel = node.levels.at(-1) === '#'
      const depth = start + node.levels.length - Number(isMultiLevel)
      const fits = (expected: string, index: number): boolean =>
        expected === '+' || expected === levels[start + index] || start + index === depth
      if (depth > levels.length || !node.levels.every(fits)) continue
      if (isMultiLevel || depth === levels.length) for (const entry of node.entries ?? []) found.push(entry)
      if (isMultiLevel || node.children === undefined) continue
      const wildcards = depth === 0 && topic.startsWith('$') ? [] : ['+', '#']
      for (const level of new Set([levels[depth] ?? '#', ...wildcards])) {
        const child = node.children.get(level)
        if (child !== undefined) queue.push([child, depth])
      }
    }
    return found
  }

  /** In a tree of topics, lists the IDs of the entries that a filter matches, by the same rules as `match`. */
  select(filter: string): string[] {
    const levels = filter.split('/')
    const isMultiLevel = levels.at(-1) === '#'
    if (isMultiLevel) levels.pop()
    const found: string[] = []
    const queue: [TreeNode<T>, number][] = [[this.#root, 0]]
    const fits = (level: string, depth: number): boolean => {
      const isWildcard = depth < levels.length ? levels[depth] === '+' : isMultiLevel
      return isWildcard ? depth > 0 || !level.startsWith('$') : levels[depth] === level
    }
    for (const [node, start] of queue) {
      if (!node.levels.every((level, index) => fits(level, start + index))) continue
      const depth = start + node.levels.length
      if (depth >= levels.length) for (const id of node.entries?.keys() ?? []) found.push(id)
      const next = levels[depth] ?? (isMultiLevel ? '+' : undefined)
      if (next === undefined || node.children === undefined) continue
      for (const child of next === '+' ? node.children.values() : [node.children.get(next)])
        if (child !== undefined) queue.push([child, depth])
    }
    return found
  }
}

/** Returns a function that checks whether a topic matches any of these filters. */
export function createTopicMatcher(filters: Iterable<string>): (topic: string) => boolean {
  const all = new TopicTree()
  for (const topic of filters) all.add('', { topic })
  return (topic) => all.match(topic).length > 0
}

/** Splits a node, moving its levels from `index` onward into a new child. */
function splitNode<T>(node: TreeNode<T>, index: number): void {
  const rest = { ...node, levels: node.levels.slice(index) }
  node.levels = node.levels.slice(0, index)
  node.children = new Map([[rest.levels[0] as string, rest]])
  node.entries = undefined
}

/** Merges a node that has no entries with its only child. */
function mergeWithOnlyChild<T>(node: TreeNode<T>): void {
  if (node.entries !== undefined || node.children?.size !== 1) return
  const [{ levels, children, entries }] = [...node.children.values()] as [TreeNode<T>]
  Object.assign(node, { levels: node.levels.concat(levels), children, entries })
}
