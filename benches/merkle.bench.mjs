// Counts the round trips and bytes that two Merkle trees of a million keys need to find their differences,
// beside sending all key hashes. Both trees are in this process, so the time has no network delay.
import { MerkleTree } from '../dist/index.js'
import { startTable } from './runner.mjs'

const KEYS = 1_000_000
/** One hash of each key with its value, as long as those that `diffRemote` sends. */
const ALL_HASHES_BYTES = KEYS * 16

const [ours, theirs] = [new MerkleTree(), new MerkleTree()]
for (const tree of [ours, theirs]) for (let i = 0; i < KEYS; i++) tree.set(`user:${i}`, 'old')

const row = startTable('differing keys', 'round trips', 'bytes', 'bytes of all key hashes', 'ms')
for (const differences of [0, 1, 10, 1_000, 100_000]) {
  for (let i = 0; i < differences; i++) theirs.set(`user:${i}`, 'new')
  // Digests are computed on first use, which is a cost of the writes.
  for (const tree of [ours, theirs]) tree.root()
  let [roundTrips, bytes] = [0, 0]
  const began = performance.now()
  const keys = await ours.diffRemote((question) => {
    const answer = theirs.answer(question)
    roundTrips++
    bytes += question.length + answer.length
    return answer
  })
  const ms = performance.now() - began
  if (keys.length !== differences) throw new Error(`found ${keys.length} of ${differences} differences`)
  row(
    ...[differences, roundTrips, bytes, ALL_HASHES_BYTES].map((n) => n.toLocaleString('en-US')),
    ms.toFixed(1),
  )
}
