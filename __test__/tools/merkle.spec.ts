import test from 'ava'
import { MerkleTree } from '../../ts/index.ts'
import { createPatientCluster } from '../support/cluster.ts'

test('trees with equal content have the same root, regardless of insertion order', (t) => {
  const [a, b] = [new MerkleTree(), new MerkleTree()]
  const empty = a.root()
  t.regex(empty, /^[0-9a-f]{64}$/)
  for (let i = 0; i < 500; i++) a.set(`key/${i}`, `value ${i}`)
  for (let i = 499; i >= 0; i--) b.set(`key/${i}`, Buffer.from(`value ${i}`))
  t.is(a.root(), b.root())
  t.is(a.size, 500)
  t.deepEqual(a.diff(b), [])
  a.clear()
  t.is(a.root(), empty)
  t.is(a.size, 0)
})

test('root hashes are stable across releases, so that different versions can compare them', (t) => {
  const tree = new MerkleTree()
  const roots: Record<number, string> = { 0: tree.root() }
  for (let i = 0; i < 50_000; i++) {
    tree.set(`key/${i}`, `value ${i}`)
    if ([1, 16, 17, 50_000].includes(tree.size)) roots[tree.size] = tree.root()
  }
  t.deepEqual(roots, {
    0: '2d3adedff11b61f14c886e35afa036736dcd87a74d27b5c1510225d0f592e213',
    1: '41d77d86d571ae31593764d5bcce0c22ade0301b446958ec08fffa396ca978d8',
    16: '545ab551469f71bd9455b661b3e65915a7f1cc06b6fd8ccccf209290b0217a8d',
    17: '8ef8572ae874eee7834972d21289bd2ab0222270aa9e79693b6abb68d6429858',
    50000: '6bf7d8c45eb7a17cbde2460f45b88c5d8b8461c7e3ab72611e10294d8f18326c',
  })
  for (let i = 17; i < 50_000; i++) tree.delete(`key/${i}`)
  t.is(tree.root(), roots[17] ?? '')
})

test('diff() lists the keys that differ, in key order', (t) => {
  const [a, b] = [new MerkleTree(), new MerkleTree()]
  for (let i = 0; i < 1_000; i++) {
    a.set(`k${i}`, 'same')
    b.set(`k${i}`, 'same')
  }
  t.true(a.set('k7', 'mine'))
  t.false(a.set('k7', 'mine'))
  t.true(a.delete('k500'))
  t.false(a.delete('k500'))
  b.set('zebra', 'theirs')
  b.set('ä', 'theirs')
  const expected = ['k500', 'k7', 'zebra', 'ä']
  t.deepEqual(a.diff(b), expected)
  t.deepEqual(b.diff(a), expected)
  t.true(a.has('k7') && !a.has('k500'))
})

test('MerkleTree rejects invalid arguments', (t) => {
  const tree = new MerkleTree()
  t.throws(() => tree.set(1 as never, 'x'), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => tree.set('\ud800', 'x'), { code: 'ERR_HEARSAY_ARGUMENT' })
  t.throws(() => tree.set('k', {} as never), { code: 'ERR_HEARSAY_ARGUMENT', message: /^value must be/ })
  t.throws(() => tree.diff({} as never), { code: 'ERR_HEARSAY_ARGUMENT' })
})

const numbered = (count: number) => new MerkleTree(Array.from({ length: count }, (_, i) => [`k${i}`, 'same']))

test('the constructor takes a Map or other pairs, and rejects anything else', (t) => {
  const tree = new MerkleTree()
  tree.set('k0', 'same')
  t.is(new MerkleTree(new Map([['k0', Buffer.from('same')]])).root(), tree.root())
  t.is(numbered(1).root(), tree.root())
  for (const entries of [{ key: 'value' }, ['ab'], [['key', 1]], 5])
    t.throws(() => new MerkleTree(entries as never), { code: 'ERR_HEARSAY_ARGUMENT' })
})

test('diffRemote() compares equal trees in one round trip of under 100 bytes', async (t) => {
  const [a, b] = [numbered(100), numbered(100)]
  const sizes: number[] = []
  const keys = await a.diffRemote((question) => {
    const answer = b.answer(question)
    sizes.push(question.length, answer.length)
    return answer
  })
  t.deepEqual([keys, sizes], [[], [27, 10]])
})

test('concurrent diffRemote() calls over RPC find the same keys as diff()', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = [numbered(1_000), numbered(990)]
  for (const key of ['k7', '', 'ä']) b.set(key, 'theirs')
  const compare = tc.clusters.map((cluster, i) => {
    const [tree, space] = [i === 0 ? a : b, cluster.namespace('trees', { codec: 'bytes' })]
    space.respond('compare', (question) => tree.answer(question))
    return () => tree.diffRemote((question) => space.request(`m${1 - i}`, 'compare', question))
  })
  t.is(a.diff(b).length, 13)
  t.deepEqual(await Promise.all(compare.map((run) => run())), [a.diff(b), a.diff(b)])
})

test('a malformed message gets a typed error, and an error of the transport is passed on', async (t) => {
  const [a, b] = [numbered(100), numbered(50)]
  const code = 'ERR_HEARSAY_CODEC'
  const damages: ((bytes: Uint8Array) => Uint8Array)[] = [
    () => new Uint8Array(),
    () => new Uint8Array(100_000),
    (bytes) => bytes.subarray(0, -1),
    (bytes) => bytes.with(1, 2),
  ]
  for (const damage of damages) {
    await t.throwsAsync(
      a.diffRemote((question) => b.answer(damage(question))),
      { code, message: /MerkleTree question/ },
    )
    await t.throwsAsync(
      a.diffRemote((question) => damage(b.answer(question))),
      { code, message: /MerkleTree answer/ },
    )
  }
  let cached: Uint8Array | undefined
  await t.throwsAsync(
    a.diffRemote((question) => (cached ??= b.answer(question))),
    { code },
  )
  const argument = { code: 'ERR_HEARSAY_ARGUMENT' }
  t.throws(() => b.answer('text'), argument)
  await t.throwsAsync(
    a.diffRemote(() => null),
    argument,
  )
  await t.throwsAsync(a.diffRemote(b as never), argument)
  const error = new Error('connection reset')
  await t.throwsAsync(
    a.diffRemote(() => Promise.reject(error)),
    { is: error },
  )
})

test('questions and answers can be the ArrayBuffers of fetch', async (t) => {
  const [a, b] = [numbered(100), numbered(99)]
  const keys = await a.diffRemote(async (question) => {
    const received = await new Response(question).arrayBuffer()
    return new Response(b.answer(received)).arrayBuffer()
  })
  t.deepEqual(keys, ['k99'])
  const detached = new ArrayBuffer(27)
  structuredClone(detached, { transfer: [detached] })
  t.throws(() => b.answer(detached), { code: 'ERR_HEARSAY_CODEC' })
})

test.serial('an unhashed tree answers a distant peer in as few round trips as a hashed one', async (t) => {
  const [ours, theirs] = [numbered(150_000), numbered(150_000)]
  theirs.delete('k7')
  async function countRoundTrips() {
    let count = 0
    const keys = await ours.diffRemote(async (question) => {
      const answer = theirs.answer(question)
      count++
      for (let turn = 0; turn < 100; turn++) await new Promise(setImmediate)
      return answer
    })
    t.deepEqual(keys, ['k7'])
    return count
  }
  t.is(await countRoundTrips(), await countRoundTrips())
})

test.serial('diffRemote() yields to the event loop while it hashes, asks and lists', async (t) => {
  const [full, empty] = [numbered(20_000), new MerkleTree()]
  const sorted = Array.from({ length: full.size }, (_, i) => `k${i}`).sort()
  let turn = 0
  let timer = setImmediate(function count() {
    turn++
    timer = setImmediate(count)
  })
  t.teardown(() => clearImmediate(timer))
  /** Returns the turns in which the questions were asked. */
  async function compare(ours: MerkleTree, theirs: MerkleTree) {
    const turns: number[] = []
    const keys = await ours.diffRemote((question) => {
      turns.push(turn)
      return theirs.answer(question)
    })
    t.true(keys.join() === sorted.join())
    return turns
  }
  const [asked = 0] = await compare(full, empty)
  t.true(asked > 0 && turn - asked >= 8, `asked in turn ${asked} of ${turn}`)
  // Only the answer about the root is small enough to share its turn with the next question.
  const [, ...turns] = await compare(empty, full)
  t.true(turns.length > 2 && new Set(turns).size === turns.length)
})
