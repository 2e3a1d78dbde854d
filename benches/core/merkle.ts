import { must, tools } from '../../scripts/build/tools.mjs'
import { keysOf, type Library, type Row, ratesOf, scatter } from './measure.ts'

const KEYS = keysOf('user:', 100_000)
const VALUE = Buffer.alloc(100, 'x').toString()
/** The hashed bytes of an inner node, which has 16 digests, and of a leaf with two entries. */
const [INNER_BYTES, LEAF_BYTES] = [1 + 16 * 32, 1 + 2 * 64]
/** The inner nodes above most leaves of a tree with that many keys. */
const DEPTH = 4
const DIFFERENCES = 1_000

type Tree = InstanceType<Library['MerkleTree']>
/** Sets a case up for one build, and returns the call to measure. */
type Prepare = (library: Library) => () => unknown

/** The seconds that BLAKE3 alone needs for an entry's key and value, and for the nodes above it. */
async function hashSeconds(): Promise<{ entry: number; path: number }> {
  const lengths = ['user:12345'.length, VALUE.length, LEAF_BYTES, INNER_BYTES].map(String)
  const program = ['run', '--locked', '--profile', 'bench', '-p', 'hearsay-bench', '--bin', 'hashes']
  const output = await must([...tools.cargo, ...program, '--', ...lengths])
  const [key = 0, value = 0, leaf = 0, inner = 0] = output.split('\n').map((ns) => Number(ns) / 1e9)
  return { entry: key + value, path: leaf + DEPTH * inner }
}

function build({ MerkleTree }: Library, keys: readonly string[] = KEYS): Tree {
  const tree = new MerkleTree()
  for (const key of keys) tree.set(key, VALUE)
  tree.root()
  return tree
}

function changeOne(library: Library): () => string {
  const [tree, nextKey] = [build(library), scatter(KEYS)]
  // Their number shares no factor with that of the keys, so every write changes its key.
  const nextValue = scatter(keysOf(VALUE.slice(1), 3))
  return () => {
    tree.set(nextKey(), nextValue())
    return tree.root()
  }
}

function diff(library: Library): () => string[] {
  const [ours, theirs] = [build(library), build(library)]
  for (const key of KEYS.slice(0, DIFFERENCES)) theirs.set(key, 'other')
  if (ours.diff(theirs).length !== DIFFERENCES) throw new Error('the diff is wrong')
  return () => ours.diff(theirs)
}

/** Measures `MerkleTree` with values of 100 bytes, through its JavaScript API. */
export async function merkleRows(libraries: readonly Library[]): Promise<Row[]> {
  const { entry, path } = await hashSeconds()
  const few = KEYS.slice(0, 5)
  const cases: [title: string, prepare: Prepare, perCall: number, limit: string, limitSeconds: number][] = [
    // Clearing frees the tree inside the measurement, instead of at some later garbage collection.
    [
      'keys added to a tree of 100,000, hashed and freed',
      (one) => () => build(one).clear(),
      KEYS.length,
      'the key and value',
      entry,
    ],
    ['trees of five keys', (one) => () => build(one, few), 1, 'the keys and values', few.length * entry],
    ['one change and the new root', changeOne, 1, 'the entry and its path', entry + path],
    ['diffs that find 1,000 of 100,000 keys', diff, 1, 'all entries of one tree', KEYS.length * entry],
  ]
  const rows: Row[] = []
  for (const [what, prepare, perCall, hashed, seconds] of cases) {
    const title = `Merkle tree: ${what}`
    const rates = (await ratesOf(title, libraries.map(prepare))).map((rate) => rate * perCall)
    rows.push({ title, rates, limit: `BLAKE3 of ${hashed}`, limitRate: 1 / seconds })
  }
  return rows
}
