import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { Cluster } from '../../ts/index.js'

test('a member whose store is too small for the state is not ready before it has room', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  for (let i = 0; i < 1_000; i++) a.state.set(`key/${i}`, i)
  const seeds = [a.self.address]
  await using small = await Cluster.start({
    name: 'small',
    profile: 'local',
    seeds,
    limits: { entriesMax: 500 },
  })
  await t.throwsAsync(small.ready({ timeoutMs: 3_000 }), { code: 'ERR_HEARSAY_TIMEOUT', message: /state/ })
  t.false(small.health().ready)
  t.true(small.health().problems.some(({ code }) => code === 'store-full'))
  // It has all that it can take, and locks need no more.
  await a.lock('key', () => 0)
  t.is(await small.lock('key', () => 'locked', { timeoutMs: 10_000 }), 'locked')
  await using exact = await Cluster.start({
    name: 'exact',
    profile: 'local',
    seeds,
    limits: { entriesMax: 1_000 },
  })
  await exact.ready({ timeoutMs: 20_000 })
  t.is(exact.state.size, 1_000)
})

test('once ready, a member with a state from its disk has what was written right before its start', async (t) => {
  const path = mkdtempSync(join(tmpdir(), 'whole-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  await using other = await Cluster.start({ name: 'other', profile: 'local' })
  for (let i = 0; i < 1_100; i++) other.state.set(`key/${i}`, i)
  const start = async () => {
    const seeds = [other.self.address]
    const member = await Cluster.start({ name: 'restarted', profile: 'local', seeds, storage: { path } })
    await member.ready({ timeoutMs: 60_000 })
    return member
  }
  let member = await start()
  await member.state.flush()
  for (let i = 0; i < 5; i++) {
    await member.stop()
    other.state.set(`config/${i}`, 'by the operator')
    member = await start()
    t.is(member.state.get(`config/${i}`), 'by the operator')
  }
  await member.stop()
})
