import test from 'ava'
import { MerkleTree } from '../../ts/index.js'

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
