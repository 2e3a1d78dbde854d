import test from 'ava'
import { child } from '../support/child.ts'

// The test reads the reported memory from V8's trace of each collection.
test('trees, rings and detectors report their native memory to the garbage collector until they are freed', async (t) => {
  const { stdout, stderr } = await child(
    `
    import { setImmediate as nextTurn } from 'node:timers/promises'
    import { HashRing, MerkleTree, PhiAccrualDetector } from './dist/index.js'
    const held = []
    const steps = [
      () => held.push(new MerkleTree([['k'.repeat(1_000_000), 'value']])),
      // Growth of less than double is not worth a collection.
      () => held[0].set('k'.repeat(600_000), 'value'),
      () => held[0].clear(),
      () => { for (let i = 0; i < 6_000; i++) held[0].set(String(i), 'value') },
      () => held.push(new HashRing(Array.from({ length: 50 }, (_, i) => ({ name: 'n' + i })), { virtualNodes: 1_000 })),
      () => {
        held.push(new PhiAccrualDetector({ windowSize: 65_536 }))
        for (let i = 0; i < 40_000; i++) held[2].heartbeat(i)
        // A detector stays reachable while its heartbeats are batched.
        held[2].phi(40_000)
      },
      () => held.splice(0),
    ]
    for (const step of [() => {}, ...steps]) {
      step()
      // Finalizers run in the turn after a collection.
      gc()
      await nextTurn()
      gc()
    }`,
    { fromDist: true, nodeArguments: ['--expose-gc', '--trace-gc', '--trace-gc-verbose'] },
  )
  const reports = [...stdout.matchAll(/ testing;.*?External memory reported: +(-?\d+) KB/gs)]
  const kilobytes = reports.filter((_, i) => i % 2 === 1).map(([, size]) => Number(size))
  const changes = kilobytes.slice(1).map((size, i) => size - Number(kilobytes[i]))
  const directions = changes.map((change) => (Math.abs(change) < 200 ? 0 : Math.sign(change)))
  t.deepEqual(directions, [1, 0, -1, 1, 1, 1, -1], `${kilobytes} ${stderr}`)
  t.true(changes.reduce((sum, change) => sum + change) < 200, `${kilobytes}`)
})

test('a tree keeps its content while others are collected and their IDs are reused', async (t) => {
  const { stdout, stderr } = await child(
    `
    import { setImmediate as nextTurn } from 'node:timers/promises'
    import { MerkleTree } from './dist/index.js'
    const kept = []
    let wrong = 0
    for (let round = 0; round < 5; round++) {
      for (let i = 0; i < 200; i++) {
        const tree = new MerkleTree()
        wrong += tree.size
        tree.set('k' + round + '/' + i, 'value')
        if (i % 10 === 0) kept.push([tree, tree.root()])
      }
      gc()
      await nextTurn()
    }
    console.log(wrong, kept.filter(([tree, root]) => tree.root() === root && tree.size === 1).length)`,
    { fromDist: true, nodeArguments: ['--expose-gc'] },
  )
  t.is(stdout, '0 100\n', stderr)
})

test('a detector keeps its heartbeats while others with batched heartbeats are collected', async (t) => {
  const { stdout, stderr } = await child(
    `
    import { setImmediate as nextTurn } from 'node:timers/promises'
    import { PhiAccrualDetector } from './dist/index.js'
    const kept = []
    for (let round = 0; round < 10; round++) {
      for (let i = 0; i < 50; i++) {
        const detector = new PhiAccrualDetector()
        for (const beat of [0, 1, 2]) detector.heartbeat(beat * (1_000 + i))
        if (i % 10 === 0) kept.push([detector, 1_000 + i])
      }
      gc()
      await nextTurn()
    }
    console.log(kept.filter(([{ samples, mean }, interval]) => samples === 2 && mean === interval).length)`,
    { fromDist: true, nodeArguments: ['--expose-gc'] },
  )
  t.is(stdout, '50\n', stderr)
})
