import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { Cluster } from '../../ts/index.js'
import { faults } from '../../ts/testing.js'

test('a default loses to values and deletes that it did not know of, and applies where there is none', async (t) => {
  await using a = await Cluster.start({ name: 'a', profile: 'local' })
  await using b = await Cluster.start({ name: 'b', profile: 'local', seeds: [a.self.address] })
  await a.waitFor({ members: 2 })
  t.true(a.state.setDefault('old', 1))
  t.false(a.state.setDefault('old', 2))
  await a.state.spread('old', { others: 1 })
  faults(a).cut([b.self.address])
  faults(b).cut([a.self.address])
  a.state.set('config', 'real')
  a.state.set('gone', 'real')
  a.state.delete('gone')
  // Written later, by a member that has not heard of the others.
  t.true(b.state.setDefault('config', 'default'))
  t.true(b.state.setDefault('gone', 'default'))
  t.true(b.state.setDefault('new', 'default'))
  faults(a).heal()
  faults(b).heal()
  const equal = () => a.size === 2 && b.size === 2 && a.root() === b.root() && a.state.has('new')
  while (!equal()) await new Promise((resolve) => setTimeout(resolve, 20))
  for (const { state } of [a, b]) {
    t.deepEqual(
      ['old', 'config', 'gone', 'new'].map((key) => state.get(key)),
      [1, 'real', undefined, 'default'],
    )
  }
  t.true(a.state.setDefault('gone', 'again'), 'a delete that this member knows of does not count')
  t.throws(() => a.state.setDefault('', 1), { code: 'ERR_HEARSAY_KEY' })
  t.throws(() => a.state.setDefault('k', 'x'.repeat(2 ** 21)), { code: 'ERR_HEARSAY_VALUE' })
})

test('defaults have the types of the schema, belong to namespaces, and survive restarts', async (t) => {
  interface Schema {
    state: { [key: `flags/${string}`]: boolean }
  }
  const path = mkdtempSync(join(tmpdir(), 'defaults-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  const start = () => Cluster.start<Schema>({ name: 'a', storage: { path } })
  const first = await start()
  first.state.setDefault('flags/beta', false)
  // @ts-expect-error a flag is a boolean
  first.state.setDefault('flags/text', 'no')
  // @ts-expect-error no such key
  first.state.setDefault('flag/beta', false)
  const space = first.namespace('library')
  t.true(space.state.setDefault('flags/beta', true))
  await first.state.flush()
  await first.stop()
  await using again = await start()
  t.is(again.state.get('flags/beta'), false)
  t.is(again.namespace('library').state.get('flags/beta'), true)
  again.state.set('flags/beta', true)
  t.false(again.state.setDefault('flags/beta', false))
  t.true(again.state.get('flags/beta'))
})
