import test from 'ava'

interface Found {
  played: Record<string, number>
  calls: Record<string, number>
  violations: string[]
}

/** A short run of a trial of __test__/system/trials. */
async function trial(name: string, rounds: number): Promise<Found> {
  const { trial } = (await import(`./trials/${name}.mjs`)) as { trial(of: object): Promise<Found> }
  return trial({ rounds, members: 4, seed: 1, faults: 1, longestMs: 300 })
}

test('the state of processes that fail and restart ends with the last write, and is there when they are ready', async (t) => {
  t.timeout(600_000)
  const { played, calls, violations } = await trial('state', 5)
  t.deepEqual(violations, [])
  t.truthy(played['restart after a write'] && played['kill all'] && calls.entries)
})

test('the cache of processes that fail, or start apart and meet, gives no old value after a delete', async (t) => {
  t.timeout(600_000)
  const { played, calls, violations } = await trial('cache', 4)
  t.deepEqual(violations, [])
  t.truthy(played['start apart and meet'] && calls.get && calls.delete)
})

test('processes that are killed, stopped, cut off and replaced never write with an old token', async (t) => {
  const { trial } = (await import('./trials/locks.mjs' as string)) as {
    trial(of: object): Promise<{ locks: number; violations: string[] }>
  }
  const { locks, violations } = await trial({ rounds: 5, members: 4, seed: 1, longestMs: 1_000 })
  t.deepEqual(violations, [])
  t.true(locks > 5)
})
