import { createHash } from 'node:crypto'
import test from 'ava'
import { ClusterCounters } from '../../ts/counters/counters.ts'
import { counters } from '../../ts/counters/index.ts'
import { Cluster } from '../../ts/index.ts'
import { hearsayStorage } from '../../ts/integrations/better-auth.ts'
import { sessionsOf } from '../../ts/integrations/common/sessions.ts'
import { commandsOn, scratch } from '../support/backups.ts'
import { createPatientCluster } from '../support/cluster.ts'
import { staggerTests } from '../support/stagger.ts'
import { until } from '../support/until.ts'

const DAY_MS = 86_400_000

async function post(port: number, path: string, body: object): Promise<string> {
  const request = {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify(body),
  }
  return (await fetch(`http://127.0.0.1:${port}${path}`, request)).text()
}

/** Takes a backup, and returns a function that restores it on a member. */
async function backUp(source: Cluster) {
  const { stdout } = await (await commandsOn(source))(['backup', '-'])
  return async (target: Cluster, ...flags: string[]) =>
    (await commandsOn(target))(['restore', '-', ...flags], stdout)
}

staggerTests()

test('a file of discarded values restores the last line of each key, and whole counters', async (t) => {
  await using member = await Cluster.start()
  const period = Math.floor(Date.now() / (DAY_MS / 2))
  const part = (run: string, sum: number) => ({
    namespace: 'counters/usage',
    key: `calls\0${period}\0${run}`,
    base64: btoa(`"${sum}"`),
  })
  const header = {
    format: 'hearsay-backup',
    version: 1,
    member: 'a',
    takenAt: '',
    warnings: [],
    order: 'time',
  }
  const entries = [
    part('b', 1),
    { key: 'flag', base64: btoa('1') },
    part('a', 20),
    { key: 'flag', base64: btoa('2') },
    part('b', 3),
  ]
  const lines = [header, ...entries].map((line) => `${JSON.stringify(line)}\n`).join('')
  const footer = { keys: entries.length, sha256: createHash('sha256').update(lines).digest('hex') }
  const { code, stderr } = await (await commandsOn(member))(['restore', '-'], lines + JSON.stringify(footer))
  t.is(code, 0, stderr)
  t.deepEqual([member.state.get('flag'), counters(member, 'usage').get('calls')], [2, 23])
})

test('counters get their saved sums after additions, deletes and folds', async (t) => {
  await using tc = await createPatientCluster(2)
  await using empty = await Cluster.start()
  const [a, b] = tc.clusters as [Cluster, Cluster]
  let daysAgo = 9
  const usage = new ClusterCounters(a, 'usage', undefined, () => Date.now() - daysAgo * DAY_MS)
  const passDays = async (days: number) => {
    usage.flush()
    daysAgo -= days
    await usage.foldIfDue()
  }
  const keys = ['drained', 'folded', 'grown', 'removed', 'reset', 'same']
  for (const key of keys) usage.add(key, 400)
  await passDays(3)
  for (const key of keys) usage.add(key, 600)
  await usage.delete('drained')
  const saved = usage.entries()
  const restore = await backUp(a)

  usage.add('folded', 7)
  await usage.delete('removed')
  await passDays(3)
  await passDays(3)
  t.deepEqual(a.namespace('counters/usage').state.keys({ prefix: 'removed' }), [])
  for (const key of ['drained', 'grown', 'reset']) usage.add(key, 500)
  await usage.delete('reset')
  usage.add('unsaved', 1)
  t.regex((await restore(a, '--dry-run')).stdout, /would change 'grown' in counters 'usage': 1500 -> 1000/)
  const expected = [...saved, ['unsaved', 1]]
  for (const member of [a, b]) {
    const { stdout } = await restore(member, '--overwrite')
    for (const reader of [usage, counters(b, 'usage')]) t.deepEqual(reader.entries(), expected)
    t.is(stdout, 'restored 0 keys and 6 counters\n')
  }
  await passDays(3)
  t.deepEqual(usage.entries(), expected)
  await restore(empty)
  t.deepEqual(counters(empty, 'usage').entries(), saved)
})

test('cleared sessions return on every server, and earlier logouts stay', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [onA, onB] = [sessionsOf(a, 'logins'), sessionsOf(b, 'logins')]
  for (const id of ['SECRET', 'earlier']) await onA.set(id, { cookie: {} }, DAY_MS, 60_000)
  await onA.destroy('earlier', 60_000)
  const { state } = a.namespace('votes')
  state.set('+x', 1)
  const restore = await backUp(a)
  state.set('-x', 1)
  await onA.clear(60_000)
  t.notRegex((await restore(a, '--dry-run')).stdout, /SECRET/)
  t.like(await restore(a, '--overwrite'), { code: 0 })
  t.deepEqual([await onA.ids(), await onB.ids()], [['SECRET'], ['SECRET']])
  t.deepEqual(state.keys(), ['+x', '-x'], 'similar keys of the application are not logout markers')
})

test('a restored session replaces a newer version that another server has cached', async (t) => {
  await using tc = await createPatientCluster(2)
  const [a, b] = tc.clusters as [Cluster, Cluster]
  const [onA, onB] = [sessionsOf(a, 'logins'), sessionsOf(b, 'logins')]
  const { port } = await a.listen({ port: 0, allowBackup: true })
  const [saved, newer] = [
    { cookie: {}, role: 'user' },
    { cookie: {}, role: 'admin' },
  ]
  await onA.set('id', saved, DAY_MS, 60_000)
  const entries = [JSON.parse((await post(port, '/v1/backup', {})).split('\n')[1] ?? '')]
  await onA.set('id', newer, DAY_MS, 60_000)
  await onA.touch('id', { cookie: { originalMaxAge: 1 } }, DAY_MS, 60_000)
  // The command would take so long to start that the cached version might be gone.
  await post(port, '/v1/restore', { entries, replicate: true })
  t.deepEqual([onA.get('id'), onB.get('id')], [saved, saved])
})

test('a restore keeps revocations of API keys, newer items of lists, and newer revalidations', async (t) => {
  await using a = await Cluster.start()
  const auth = hearsayStorage(a)
  const write = async (id: string) => {
    await auth.set('active-sessions-u', JSON.stringify([{ token: id, expiresAt: 1 }]), 3_600)
    await auth.set('api-key:by-ref:u', JSON.stringify([id]))
    await auth.set(`api-key:by-id:${id}`, JSON.stringify({ id }))
    a.namespace('next').state.set('tags/t', { by: id, tag: 't' })
  }
  await write('old')
  const restore = await backUp(a)
  await auth.delete('api-key:by-id:old')
  await write('new')
  const { stderr } = await restore(a, '--overwrite')
  t.regex(stderr, /skipping 1 key: revoked API keys.*skipping 1 key: .*Next\.js/s)
  t.is(await auth.get('api-key:by-id:old'), null)
  t.is(await auth.get('api-key:by-ref:u'), '["old","new"]')
  t.like(JSON.parse(String(await auth.get('active-sessions-u'))), [{ token: 'old' }, { token: 'new' }])
  t.like(a.namespace('next').state.get('tags/t'), { by: 'new' })
})

test('restore selects a prefix, a namespace or counters, and a dry run shows the changes', async (t) => {
  await using a = await Cluster.start()
  const [{ state }, usage] = [a.namespace('n'), counters(a, 'usage')]
  const keys = ['flags/a', 'flags/b', 'orders']
  const write = (value: number) => {
    for (const key of keys) {
      a.state.set(key, value)
      state.set(key, value)
      usage.add(key)
    }
    usage.flush()
  }
  const values = () =>
    [a.state, state, usage].map((data) =>
      data
        .entries()
        .map(([, n]) => n)
        .join(''),
    )
  write(1)
  const restore = await backUp(a)
  write(2)
  a.state.delete('flags/a')

  const { stdout } = await restore(a, '--prefix', 'flags/', '--dry-run')
  t.regex(
    stdout,
    /^cluster\.state +1 +1 +0 +0 +0\nwould create 'flags\/a'\nwould change 'flags\/b'\nthe file/m,
  )
  t.regex(
    (await restore(a, '--prefix', 'flags/')).stderr,
    /value of 1 key, so nothing was written.*--overwrite/,
  )
  const typo = await restore(a, '--namespace', 'n', '--counters', 'usgae', '--overwrite')
  t.is(typo.code, 1)
  t.regex(typo.stderr, /no key is selected for counters 'usgae'.*counters 'usage'/)
  t.deepEqual(values(), ['22', '222', '222'])

  await restore(a, '--prefix', 'flags/a')
  t.deepEqual(values(), ['122', '222', '222'])
  await restore(a, '--counters', 'usage', '--prefix', 'flags/', '--overwrite')
  t.deepEqual(values(), ['122', '222', '112'])
  t.like(JSON.parse((await restore(a, '--namespace', 'n', '--overwrite', '--json')).stdout), {
    keys: 3,
    written: 3,
    changed: 3,
    expired: 0,
  })
  t.deepEqual(values(), ['122', '111', '112'])
})

test('restore names the limit and the line that do not fit, before it writes', async (t) => {
  await using a = await Cluster.start({ limits: { entriesMax: 1_501 }, logger: {} })
  for (let i = 0; i < 1_500; i++) a.state.set(`k/${i}`, i)
  a.state.set('large', 'x'.repeat(500_000))
  const restore = await backUp(a)
  for (const [limits, flags, message] of [
    [{ entriesMax: 1_200 }, ['--dry-run'], /line 1202: .*1,501 entries, but limits.entriesMax .* 1,200/],
    [{ storeBytesMax: 100_000 }, [], /line 1502: .*limits.storeBytesMax/],
    [{ valueBytesMax: 1_024 }, [], /line 1502: .*limits.valueBytesMax/],
  ] as const) {
    await using small = await Cluster.start({ limits })
    const { code, stderr } = await restore(small, ...flags)
    t.regex(stderr, message)
    t.deepEqual([code, small.state.size], [1, 0])
  }
  for (const key of a.state.keys()) a.state.delete(key)
  t.like(
    await restore(a),
    { code: 0, stdout: 'restored 1,501 keys\n' },
    'a key takes the place of its tombstone',
  )
})

test('restore shows the date, cluster and warnings of a file, and warns of a single copy', async (t) => {
  await using a = await Cluster.start({ name: 'a', cluster: 'shop' })
  await using b = await Cluster.start({ name: 'b', cluster: 'staging' })
  a.state.set('k', 1)
  const health = a.health()
  const behind = {
    code: 'state-behind',
    severity: 'warning',
    message: 'behind\x1b[2J',
    remedy: '',
    evidence: {},
  } as const
  a.health = () => ({ ...health, problems: [behind] })
  const { code, stderr } = await (await backUp(a))(b)
  t.is(code, 0)
  t.regex(stderr, /^backup of the cluster 'shop' from a as of \d{4}-/)
  t.regex(stderr, /taken with a warning: behind\\u001b/)
  t.regex(stderr, /warning: .*'shop', but this member's cluster is 'staging'/)
  t.regex(stderr, /warning: the only copy is in the memory of b/)
})

test('restore fails if another member cannot write to its disk', async (t) => {
  await using a = await Cluster.start()
  await using b = await Cluster.start({ name: 'b', seeds: [a.self.address], storage: { path: scratch(t) } })
  await until(() => a.size === 2)
  a.state.set('k', 1)
  b.state.flush = () => Promise.reject(new Error('disk full'))
  const { code, stderr } = await (await backUp(a))(a, '--overwrite')
  t.is(code, 1)
  t.regex(stderr, /not confirmed: b .*disk full/)
})
