import test from 'ava'
import { call, found } from './fixture.ts'
import { checkRings } from './rings.ts'

/** The members are letters, and `owner` has the one key. */
const ring = (by: string, at: number, members: string, owner: string, version = members) =>
  call('ring', by, at, { items: [...members], value: version, values: { k: owner } })

test('a key may move to a member that joins, and away from one that leaves', (t) => {
  const calls = [
    ring('a', 0, 'ab', 'a'),
    ring('b', 1, 'ab', 'a'),
    ring('a', 2, 'abc', 'c'),
    ring('a', 3, 'ab', 'a'),
  ]
  t.is(found(checkRings, calls), '')
})

test('each violation of rings is noticed', (t) => {
  const first = ring('a', 0, 'ab', 'a')
  t.regex(
    found(checkRings, [first, ring('b', 1, 'ab', 'b')]),
    /v1 gives 'k' to b, and v0 with the same members to a/,
  )
  t.regex(found(checkRings, [first, ring('b', 1, 'ab', 'a', 'other')]), /different versions/)
  t.regex(found(checkRings, [first, ring('a', 1, 'abc', 'b')]), /moved 'k' from a to b, although neither/)
  t.regex(found(checkRings, [first, ring('a', 1, 'b', 'a')]), /to a, which is not on the ring/)
})
