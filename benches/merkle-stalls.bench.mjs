// @ts-check
// Measures what large Merkle trees cost the rest of a process: the memory of dropped trees, and the longest turn of the
// event loop during `diffRemote`. Both trees are in this process, and each answer has its own turn.
import { setImmediate as nextTurn } from 'node:timers/promises'
import { MerkleTree } from '../ts/index.ts'
import { startTable } from './runner.mjs'

const KEYS = 1_000_000

/** The CPU time of all threads. Unlike the wall clock, it does not depend on other processes. */
function cpuMs() {
  const { user, system } = process.cpuUsage()
  return (user + system) / 1000
}

/** @type {(count: number, value?: string) => MerkleTree} */
function build(count, value = 'old') {
  const tree = new MerkleTree()
  for (let i = 0; i < count; i++) tree.set(`user:${i}`, value)
  return tree
}

/**
 * Returns the round trips, the total CPU time, and the longest turn's CPU time and wall time, in ms.
 *
 * @type {(ours: MerkleTree, theirs: MerkleTree) => Promise<number[]>}
 */
async function compare(ours, theirs) {
  await nextTurn()
  const began = cpuMs()
  let last = { cpu: began, wall: performance.now() }
  const longest = { cpu: 0, wall: 0 }
  let roundTrips = 0
  let timer = setImmediate(function measure() {
    const now = { cpu: cpuMs(), wall: performance.now() }
    longest.cpu = Math.max(longest.cpu, now.cpu - last.cpu)
    longest.wall = Math.max(longest.wall, now.wall - last.wall)
    last = now
    timer = setImmediate(measure)
  })
  const keys = await ours.diffRemote(async (question) => {
    roundTrips++
    return nextTurn(theirs.answer(await nextTurn(question)))
  })
  await nextTurn()
  clearImmediate(timer)
  if (keys.length !== KEYS || keys.some((key, i) => key <= (keys[i - 1] ?? '')))
    throw new Error(`expected ${KEYS} sorted keys, and got ${keys.length}`)
  return [roundTrips, last.cpu - began, longest.cpu, longest.wall].map(Math.round)
}

const memoryRow = startTable('rebuilds of 100,000 keys', 'peak memory, MB')
for (let rebuilds = 1; rebuilds <= 80; rebuilds++) {
  build(100_000)
  await nextTurn()
  if (rebuilds % 20 === 0) memoryRow(rebuilds, Math.round((process.resourceUsage().maxRSS * 1024) / 1e6))
}

console.log()
const row = startTable(
  'a million keys differ',
  'comparison',
  'round trips',
  'CPU ms',
  'longest turn, CPU ms',
  'wall ms',
)
for (const { name, local, remote } of [
  { name: 'the remote tree is empty', local: KEYS, remote: 0 },
  { name: 'the local tree is empty', local: 0, remote: KEYS },
  { name: 'all values differ', local: KEYS, remote: KEYS },
]) {
  const [ours, theirs] = [build(local), build(remote, 'new')]
  // The first comparison also computes the digests.
  for (const which of ['first', 'second']) row(name, which, ...(await compare(ours, theirs)))
  // Freeing these trees must not count towards the next comparison.
  for (const tree of [ours, theirs]) tree.clear()
}
