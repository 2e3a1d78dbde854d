import test from 'ava'
import { DropLog } from '../../ts/cache/drops.ts'
import { Memory } from '../../ts/cache/memory.ts'
import { Store } from '../../ts/cache/store.ts'
import { BoundedMap } from '../../ts/common/bounded.ts'
import { Stream } from '../../ts/common/stream.ts'

test('BoundedMap evicts in write order, like a reference list', (t) => {
  let seed = 68
  const pick = (count: number) => {
    seed = (seed * 48_271) % 2_147_483_647
    return seed % count
  }
  const evicted: number[] = []
  const map = new BoundedMap<number, number>(40, {
    weigh: (value) => value,
    evicted: (_value, key) => evicted.push(key),
  })
  const expected: number[] = []
  let list: [number, number][] = []
  const weight = () => list.reduce((sum, [, value]) => sum + value, 0)
  for (let step = 0; step < 3_000; step++) {
    const [key, act] = [pick(30), pick(100)]
    if (act < 70) {
      const value = act === 0 ? 41 : pick(8)
      map.set(key, value)
      list = [...list.filter(([other]) => other !== key), [key, value]]
      while (weight() > 40) expected.push(list.shift()?.[0] ?? -1)
    } else if (act < 95) {
      map.delete(key)
      list = list.filter(([other]) => other !== key)
    } else if (act < 99) {
      map.deleteWhile((value) => value < 5)
      while ((list[0]?.[1] ?? 5) < 5) list.shift()
    } else {
      map.clear()
      list = []
    }
    t.deepEqual(
      [map.oldest(), map.weight, new Map([...map].sort())],
      [list[0], weight(), new Map([...list].sort())],
    )
  }
  t.deepEqual(evicted, expected)
  t.true(evicted.length > 100)
})

/**
 * Counts the Map iterators that `work` creates. Each new one must skip all entries deleted from the front of
 * its map.
 */
function iterators(work: () => void): number {
  let count = 0
  const names = ['keys', 'values', 'entries', Symbol.iterator] as const
  const prototype = Map.prototype as unknown as Record<string | symbol, () => unknown>
  const originals = names.map((name) => [name, prototype[name] as () => unknown] as const)
  for (const [name, original] of originals) {
    prototype[name] = function (this: unknown) {
      count++
      return original.call(this)
    }
  }
  try {
    work()
  } finally {
    for (const [name, original] of originals) prototype[name] = original
  }
  return count
}

test('a full cache evicts without iterating', (t) => {
  const store = new Store(100_000)
  const value = { text: '1', leftMs: 1_000, staleMs: 0, tags: [] }
  const count = iterators(() => {
    for (let n = 0; n < 5_000; n++) store.set(`k${n}`, value, 0)
  })
  t.true(store.evicted > 4_000)
  t.is(count, 0)
})

test('a full delete log evicts without iterating', (t) => {
  const log = new DropLog()
  const keys = Array.from({ length: 120_000 }, (_, n) => `k${n}`)
  t.is(
    iterators(() => log.record({ keys, tags: [], all: false }, 5)),
    0,
  )
  t.true(log.isAfter(4, 'never deleted', []))
})

test('the size of the delete log depends on maxBytes and on the key length', (t) => {
  const overflows = (maxBytes: number, count: number, length: number): boolean => {
    const { drops } = new Memory(maxBytes, 0)
    const keys = Array.from({ length: count }, (_, n) => `${n}`.padEnd(length))
    drops.record({ keys, tags: [], all: false }, 5)
    return drops.since(5).all
  }
  t.deepEqual([overflows(1e6, 10_000, 16), overflows(1e6, 11_000, 16)], [false, true])
  t.deepEqual([overflows(64e6, 20_000, 16), overflows(64e6, 20_000, 1_000)], [false, true])
})

test('a slow watcher reads its backlog without iterating', async (t) => {
  const stream = new Stream<number, number>({
    max: 1,
    map: (n) => n,
    keyOf: String,
    onDropped() {},
    onClosed() {},
  })
  const numbers = Array.from({ length: 500 }, (_, n) => n)
  for (const n of [...numbers, 7]) stream.push(n)
  let reads: Promise<IteratorResult<number, undefined>>[] = []
  const count = iterators(() => {
    reads = numbers.map(() => stream.next())
  })
  t.is(count, 0)
  t.deepEqual(
    (await Promise.all(reads)).map(({ value }) => value),
    [...numbers.filter((n) => n !== 7), 7],
  )
})
