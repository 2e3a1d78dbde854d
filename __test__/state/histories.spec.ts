// A process that has missed its cluster starts a second history, and then joins.
import { createReadStream, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { readBackup } from '../../ts/cli/backup-file.ts'
import { counters } from '../../ts/counters/index.ts'
import { Cluster, type Problem } from '../../ts/index.ts'
import type { BackupEntry } from '../../ts/operation/http/backup-format.ts'
import { extendLeases, PATIENT } from '../support/steady.ts'
import { until } from '../support/until.ts'

extendLeases()

const order = (member: Cluster): Promise<unknown> => member.state.update('orders', (n = 0) => Number(n) + 1)
const discards = (member: Cluster): Problem | undefined =>
  member.health().problems.find(({ code }) => code === 'entries-discarded')

test('the updates of a newcomer yield to the cluster, and are reported and saved', async (t) => {
  const path = mkdtempSync(join(tmpdir(), 'hearsay-histories-'))
  t.teardown(() => rmSync(path, { recursive: true, force: true }))
  await using established = await Cluster.start()
  for (let count = 0; count < 20; count++) await order(established)
  counters(established, 'usage').add('calls', 5)
  // Histories that begin within a quarter of a second are equally old.
  await sleep(600)

  const logged: unknown[] = []
  const ignore = (): void => {}
  const warn = (...parts: unknown[]): void => {
    if (parts.includes('discarded entries')) logged.push(parts.find((part) => typeof part === 'object'))
  }
  const logger = { debug: ignore, info: ignore, warn, error: ignore }
  await using newcomer = await Cluster.start({ storage: { path }, logger })
  t.is(await order(newcomer), 1)
  await newcomer.state.update('own', () => 'kept')
  newcomer.state.set('note', 'kept')
  counters(newcomer, 'usage').add('calls', 2)
  await newcomer.join([established.self.address], PATIENT)

  const view = (member: Cluster): string =>
    [
      ...['orders', 'own', 'note'].map((key) => member.state.get(key)),
      counters(member, 'usage').get('calls'),
    ].join()
  await until(() => [established, newcomer].every((member) => view(member) === '20,kept,kept,7'))
  t.is(await order(newcomer), 21)

  await until(() => discards(newcomer)?.evidence.detail !== undefined && logged.length > 0)
  t.like(logged, [{ entries: 1, reason: 'young-history' }])
  t.like(discards(newcomer), { severity: 'warning', evidence: { youngUpdates: 1, afterAbsence: 0 } })
  t.is(discards(established), undefined)
  const saved: BackupEntry[] = []
  const file = createReadStream(String(discards(newcomer)?.evidence.detail))
  for await (const { entry } of readBackup(file)) saved.push(entry)
  t.deepEqual(saved, [{ key: 'orders', base64: btoa('1') }])
})
