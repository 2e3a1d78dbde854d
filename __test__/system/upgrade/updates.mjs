// `state.update` and fenced writes on members of both releases.

const CALLS = 5
let count = 0

/**
 * Lets all members increment one key concurrently. Every member must have the result as soon as the calls have resolved.
 *
 * @param {{ cluster: any, isNew: boolean }[]} members
 */
export async function tryUpdates(members) {
  const clusters = members.map(({ cluster }) => cluster)
  const increment = (n = 0) => n + 1
  const run = async (cluster) => {
    const numbers = []
    for (let i = 1; i < CALLS; i++) numbers.push(await cluster.state.update('updated', increment))
    numbers.push(await cluster.lock('fence', (lock) => cluster.state.update('updated', increment, { lock })))
    return numbers
  }
  const numbers = (await Promise.all(clusters.map(run))).flat().sort((a, b) => a - b)
  if (numbers.some((number, i) => number !== count + i + 1)) {
    throw new Error(`updates after ${count} returned ${numbers}`)
  }
  count += numbers.length
  for (const { cluster } of members) {
    const value = cluster.state.get('updated') ?? 0
    if (value !== count) throw new Error(`${cluster.self.name} reads ${value} after update ${count}`)
  }
}
