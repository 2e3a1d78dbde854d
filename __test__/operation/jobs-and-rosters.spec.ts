// What the HTTP API, the command line and the metrics say about jobs and rosters, on a member that uses neither.
import { once } from 'node:events'
import test from 'ava'
import { attempt } from '../../ts/common/errors.ts'
import { KEPT_PREFIX } from '../../ts/coordination/lead-each/kept-lists.ts'
import type { Cluster, Held } from '../../ts/index.ts'
import { listJobs } from '../../ts/operation/operator/jobs.ts'
import { heldLocks } from '../../ts/operation/operator/locks.ts'
import { listRosters } from '../../ts/operation/operator/rosters.ts'
import { hostOf, State } from '../../ts/state/state.ts'
import { SPACES } from '../../ts/state/watchers.ts'
import { commandsOn } from '../support/backups.ts'
import { gate } from '../support/gate.ts'
import { ask } from '../support/http.ts'
import { untilSettled, withStorage } from '../support/roster.ts'
import { staggerTests } from '../support/stagger.ts'
import {
  createSteadyCluster,
  DEFAULT_DETECTION,
  makeSteady,
  PATIENT,
  startSteadyMember,
} from '../support/steady.ts'
import { until } from '../support/until.ts'
import { settleVoters } from '../support/voters.ts'

type Three = [Cluster, Cluster, Cluster]

const keysOf = (count: number) => Array.from({ length: count }, (_, i) => `p${i}`)
const idle = (_key: string, { signal }: Held) => (signal.aborted ? undefined : once(signal, 'abort'))
const nothing = () => {}
const seriesOf = (member: Cluster, prefix: string) =>
  member
    .prometheus()
    .split('\n')
    .filter((line) => line.startsWith(prefix))

/** Waits until a member lists its jobs like `orders 12 0 m0=6,m1=6`. */
const untilJobs = (member: Cluster, ...expected: string[]) =>
  until(() => {
    const lines = listJobs(member).map(
      ({ name, keys, unassigned, workers }) =>
        `${name} ${keys} ${unassigned} ${workers.map((worker) => `${worker.name}=${worker.keys}`)}`,
    )
    return `${lines}` === `${expected}`
  })

const reserved = (member: Cluster, name: string) =>
  new State({ ...hostOf(member.state), space: `${SPACES}hearsay/${name}\0` })

staggerTests()

test('a member without a job shows the keys of each worker, and all keys in natural order', async (t) => {
  await using tc = await createSteadyCluster(3)
  const [a, b, observer] = tc.clusters as Three
  const run = await commandsOn(observer)
  t.is((await run(['jobs'])).stdout, 'No live member runs leadEach.\n')
  const jobs = [a, b].map((member) => member.leadEach('orders', keysOf(12), idle))
  const other = a.namespace('eu').leadEach('orders', ['a/b\n'], idle)
  // This task is no key of the job, although its name looks like one.
  b.lead('orders/cleanup', (held) => idle('', held))
  await until(() => observer.leader('orders/cleanup') !== undefined)
  await untilJobs(observer, 'orders 12 0 m0=6,m1=6', 'orders 1 0 m0=1')

  t.deepEqual(await run(['jobs']), {
    code: 0,
    stderr: '',
    stdout: [
      'JOB     NAMESPACE  KEYS  UNASSIGNED  WORKERS',
      'orders             12    0           m0=6 m1=6',
      'orders  eu         1     0           m0=1\n',
    ].join('\n'),
  })
  t.deepEqual(
    JSON.parse((await run(['jobs', 'orders', '--json'])).stdout).list,
    keysOf(12).map((key) => ({ key, worker: jobs[0]?.keys.includes(key) ? 'm0' : 'm1' })),
  )
  t.regex((await run(['jobs', 'orders', '--namespace', 'eu'])).stdout, /\na\/b\\u000a +m0\n$/)
  t.like(await run(['jobs', 'typo']), {
    code: 1,
    stderr: "hearsay: no live member works for the job 'typo'\n",
  })
  t.deepEqual(
    seriesOf(observer, 'hearsay_job_').filter((line) => line.includes('space=""')),
    [
      'hearsay_job_keys{space="",name="orders"} 12',
      'hearsay_job_unassigned_keys{space="",name="orders"} 0',
      'hearsay_job_workers{space="",name="orders"} 2',
      'hearsay_job_worker_keys{space="",name="orders",worker="m0"} 6',
      'hearsay_job_worker_keys{space="",name="orders",worker="m1"} 6',
    ],
  )

  await other.stop()
  for (const job of jobs) job.setKeys([])
  await untilJobs(observer, 'orders 0 0 m0=0,m1=0')
  await Promise.all(jobs.map((job) => job.stop()))
  await untilJobs(observer)
})

test('a key whose function ignores its signal has no worker, and names the member that it waits for', async (t) => {
  await using tc = await createSteadyCluster(3, { logger: {} })
  const [a, b, observer] = tc.clusters as Three
  const database = gate()
  const stuck = a.leadEach('orders', keysOf(3), (key, held) =>
    key === 'p1' ? database.opened : idle(key, held),
  )
  await until(() => stuck.keys.length === 3)
  b.leadEach('orders', keysOf(3), idle)
  void stuck.stop()
  await untilJobs(observer, 'orders 3 1 m1=2')

  const run = await commandsOn(observer)
  t.regex((await run(['jobs'])).stderr, /: hearsay jobs --unassigned orders\n$/)
  t.regex(
    (await run(['jobs', '--unassigned', 'orders'])).stdout,
    /WORKER\np1 +none \(still stopping on m0\)\n$/,
  )
  t.deepEqual(seriesOf(observer, 'hearsay_job_unassigned'), [
    'hearsay_job_unassigned_keys{space="",name="orders"} 1',
  ])
  database.open()
  await untilJobs(observer, 'orders 3 0 m1=3')
})

test('a job whose workers get no lock is listed with all keys unassigned, as far as their names fit', async (t) => {
  const options = { bootstrapExpect: 3, logger: {}, limits: { valueBytesMax: 1_024 } }
  await using worker = await startSteadyMember({ name: 'worker', ...options })
  await using observer = await startSteadyMember({ seeds: [worker.self.address], ...options })
  worker.leadEach(
    'long',
    keysOf(5).map((key) => key.padEnd(240, '.')),
    idle,
  )
  worker.leadEach('short', keysOf(11).reverse(), idle)
  await untilJobs(observer, 'long 5 5 worker=0', 'short 11 11 worker=0')
  const { port } = await observer.listen({ port: 0 })
  const read = async (name: string) => (await ask(port, `/v1/jobs/${name}?timeoutMs=60000`)).json
  t.like(await read('short'), { list: keysOf(11).map((key) => ({ key, worker: null })), unnamed: 0 })
  t.like(await read('long'), { keys: 5, unassigned: 5, unnamed: 1 })
})

test('the keys of a dead worker count as unassigned, for as long as it is reported as dead', async (t) => {
  await using tc = await createSteadyCluster(3, { logger: {}, ...DEFAULT_DETECTION })
  await settleVoters(tc.clusters)
  makeSteady(await tc.add())
  const [observer, a, , doomed] = tc.clusters as [Cluster, ...Three]
  const long = keysOf(80).map((key) => key.padEnd(240, '.'))
  a.leadEach('feeds', ['a', 'both'], idle)
  doomed.leadEach('feeds', ['removed'], idle).setKeys(['both', 'd'])
  doomed.leadEach('long', long, idle)
  doomed.leadEach('orders', keysOf(2), idle)
  await doomed.leadEach('retired', keysOf(2), idle).stop()
  await until(() => `${listJobs(observer).map(({ unassigned }) => unassigned)}` === '0,0,0')
  await until(() => observer.root() === doomed.root())
  t.false(listJobs(observer).some((job) => 'deadWorkers' in job))

  await tc.kill(3)
  await untilJobs(observer, 'feeds 3 1 m1=2', 'long 80 80 ', 'orders 2 2 ')
  t.deepEqual(
    seriesOf(observer, 'hearsay_job_').filter((line) => line.includes('"orders"')),
    [
      'hearsay_job_keys{space="",name="orders"} 2',
      'hearsay_job_unassigned_keys{space="",name="orders"} 2',
      'hearsay_job_workers{space="",name="orders"} 0',
    ],
  )
  const run = await commandsOn(observer)
  t.regex((await run(['jobs', '--unassigned', 'feeds'])).stdout, /m1=2 m3=dead\n\nKEY +WORKER\nd +none\n$/)
  t.regex((await run(['jobs', 'long'])).stdout, /and 80 more without a worker, whose names are not known/)
  const { port } = await observer.listen({ port: 0, allowBackup: true })
  const backup = await ask(port, '/v1/backup', { method: 'POST' })
  t.regex(backup.text, /"sha256"/)
  t.notRegex(backup.text, /hearsay\/workers/)

  await observer.forceLeave('m3')
  await untilJobs(observer, 'feeds 2 0 m1=2')
})

test('a job whose workers have left is retired, and leaves no list behind', async (t) => {
  await using tc = await createSteadyCluster(3, { logger: {} })
  const [observer, a, b] = tc.clusters as Three
  for (const worker of [a, b]) worker.leadEach('orders', keysOf(2), idle)
  await untilJobs(observer, 'orders 2 0 m1=1,m2=1')
  const lists = () => reserved(observer, 'workers').keys({ prefix: KEPT_PREFIX })
  await until(() => lists().length === 2)
  await a.shutdown({ ...PATIENT, delayMs: 0 })
  await b.leave(PATIENT)
  await untilJobs(observer)
  await until(() => lists().length === 0)
  t.deepEqual(seriesOf(observer, 'hearsay_job_'), [])
})

test("lock lists omit internal locks and the keys of jobs, but no lock of the application's", async (t) => {
  await using member = await startSteadyMember()
  const job = member.leadEach('orders', keysOf(40), idle)
  await until(() => job.keys.length === 40)
  await member.lock('orders/p1', PATIENT)
  await member.lock('hearsay/workers', PATIENT)
  await member.namespace('hear').lock('say/x', PATIENT)
  const listed = () => heldLocks(member, 16).held.map(({ key }) => key)
  const own = ['orders/p1', 'hearsay/workers', 'say/x']
  t.like(heldLocks(member, 16), { more: 0, waiting: [] })
  t.deepEqual(listed(), own)
  await job.stop()
  const task = member.lead('orders/p1', (held) => idle('', held))
  await until(() => task.leads)
  t.deepEqual(listed(), [...own, 'orders/p1'])
})

test('a member without a roster shows its shares, a missing member, and whom a change waits for', async (t) => {
  const storage = withStorage(t)
  await using tc = await createSteadyCluster(3, (index) => ({ ...storage(index), ...DEFAULT_DETECTION }))
  await settleVoters(tc.clusters)
  makeSteady(await tc.add())
  const [observer, a, b, c] = tc.clusters as [Cluster, ...Three]
  const run = await commandsOn(observer)
  t.is((await run(['rosters'])).stdout, 'No member has joined a roster.\n')
  const rosters = [a, c].map((member) => member.roster('users'))
  await Promise.all(rosters.map((roster, at) => roster.join(nothing, { weight: 1 + 2 * at })))
  await untilSettled(rosters, 'm1 m3')
  await until(() => listRosters(observer)[0]?.version === rosters[0]?.version)
  const keys = keysOf(20_000)
  const owned = keys.filter((key) => rosters[0]?.owners(key, 1)[0] === 'm1').length / keys.length
  t.true(Math.abs((listRosters(observer)[0]?.members[0]?.share ?? 0) - owned) < 0.02)
  t.regex(
    (await run(['rosters'])).stdout,
    /^Roster users\nMEMBER +ZONE +WEIGHT +SHARE +STATUS +LIVE\nm1 +1 +2\d\.\d% +active +yes\nm3 +3 +7\d\.\d% +active +yes\nNo change is pending.\n$/,
  )

  await tc.kill(3)
  await b.roster('users').join(nothing, PATIENT)
  await until(() => {
    const [roster] = listRosters(observer)
    return `${roster?.missing} ${roster?.change?.waitsFor}` === 'm3 m3'
  })
  t.is(listRosters(observer)[0]?.removeCommand, 'hearsay ring --roster users --remove m3')
  const blocked = await run(['rosters', 'users'])
  t.regex(blocked.stderr, /^Restart each missing member.*: hearsay ring --roster users --remove m3\n$/)
  t.is((await run(['rosters', '--json'])).stderr, '')
  t.regex(
    blocked.stdout,
    /NEXT SHARE.*\nm2 +1 +0\.0% +\d+\.\d% +joining +yes\nm3 .* active +no\nMissing: m3\nA change is pending, and waits for m3 \(missing\)\.\n$/s,
  )
  t.deepEqual(
    seriesOf(observer, 'hearsay_roster_').filter((line) => !/share| 0$/.test(line)),
    [
      'hearsay_roster_members{roster="users",status="joining"} 1',
      'hearsay_roster_members{roster="users",status="active"} 2',
      'hearsay_roster_missing_members{roster="users"} 1',
      'hearsay_roster_change_pending{roster="users"} 1',
      'hearsay_roster_member_missing{roster="users",roster_member="m3"} 1',
      'hearsay_roster_member_filling{roster="users",roster_member="m3"} 1',
    ],
  )
  t.like(await run(['rosters', 'typo']), {
    code: 1,
    stderr: "hearsay: no member has joined the roster 'typo'\n",
  })

  await b.roster('users').remove('m3', PATIENT)
  await until(() => listRosters(observer)[0]?.change === null)
  t.like(listRosters(observer), [
    { missing: [], removeCommand: undefined, members: [{ name: 'm1' }, { name: 'm2' }] },
  ])
})

test('malformed records hide no sound job or roster, and a scrape opens no namespace', async (t) => {
  await using member = await startSteadyMember({ name: 'a', logger: {} })
  const entry = { name: 'gone', weight: 1, zone: null, directory: 'x' }
  reserved(member, 'rosters').set('bad\0', 5)
  reserved(member, 'rosters').set('good\0', { version: 1, current: [entry], removed: [] })
  for (const key of ['seat\0', 'seat\0\0bad/1', 'list\0\0bad/1'])
    reserved(member, 'workers').set(key, { keys: -1 })
  reserved(member, 'workers').set('list\0\0good/1', { member: 'a', keys: 2 })
  for (const key of ['x', '\x0099\0good/1']) reserved(member, 'leaders').set(key, null)
  t.deepEqual(seriesOf(member, 'hearsay_job_keys'), ['hearsay_job_keys{space="",name="good"} 2'])
  t.deepEqual(seriesOf(member, 'hearsay_roster_missing'), ['hearsay_roster_missing_members{roster="good"} 1'])
  t.is(listRosters(member)[0]?.removeCommand, undefined, 'the last member cannot be removed')

  await using fresh = await startSteadyMember({ logger: {} })
  const roomOf = (cluster: Cluster): number => {
    for (let count = 0; ; count++)
      if (attempt(() => cluster.namespace(`n${count}`)) === undefined) return count
  }
  t.is(roomOf(member), roomOf(fresh))
})

test('the series of jobs are limited, and those with unassigned keys are kept', async (t) => {
  await using member = await startSteadyMember({ name: 'a' })
  for (let n = 0; n < 300; n++)
    reserved(member, 'workers').set(`list\0\0job${n}/1`, { member: 'a', keys: Number(n === 299) })
  const series = seriesOf(member, 'hearsay_job_unassigned_keys')
  t.is(series.length, 256)
  t.true(series.includes('hearsay_job_unassigned_keys{space="",name="job299"} 1'))
  await member.stop()
  t.deepEqual(seriesOf(member, 'hearsay_job_'), [])
})
