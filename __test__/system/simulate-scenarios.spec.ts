import test from 'ava'
import { simulate } from '../../ts/index.ts'

test('joins and partitions have their figures', async (t) => {
  const joined = await simulate({
    members: 30,
    scenario: { kind: 'join', withinMs: 1_000 },
    config: { tags: { role: 'api' } },
  })
  t.deepEqual(joined.failures, [])
  t.true((joined.figures.fullViewsMs ?? 0) >= 900)
  t.true(joined.figures.seedBytes > joined.figures.bytesPerMember)
  const cut = await simulate({
    members: 20,
    scenario: { kind: 'partition', lastsMs: 30_000, share: 0.25, keys: 10 },
  })
  t.deepEqual([cut.failures, cut.figures.cut, cut.figures.keysLost], [[], 5, 0])
  t.true((cut.figures.buriedMs ?? 0) > 4_000)
  t.true(cut.figures.fullViewsMs !== null && cut.figures.equalRootsMs !== null)
})

test('lost hosts are found by the patience of the settings given', async (t) => {
  const last = async (patienceMs: number): Promise<number> => {
    const { figures, failures } = await simulate({
      members: 20,
      scenario: { kind: 'crash', crashes: 2 },
      config: { profile: 'lan', failureDetector: { patienceMs } },
    })
    t.deepEqual([failures, figures.falseDeaths, figures.unnoticed], [[], 0, 0])
    const { firstSuspicionMs, firstDeathMs, lastDeathMs, falseDeaths, unnoticed } = figures.lostHost
    t.deepEqual([falseDeaths, unnoticed], [0, 0])
    t.true((firstSuspicionMs.median ?? 0) < (firstDeathMs.median ?? 0))
    t.true((figures.lastDeathMs.max ?? Number.NaN) < 500, 'a killed process needs no patience')
    return lastDeathMs.median ?? 0
  }
  const longer = (await last(8_000)) - (await last(2_000))
  t.true(longer > 5_000 && longer < 7_000, String(longer))
})
