// Runs one row of the table inside a sandbox, and exits with 1 if a result differs from the manual.
import { execFileSync } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Health } from 'hearsay'
import { ask } from '../../support/member-process.mjs'
import { HOLDER, Machines, MEMBER, SEEDS } from './machines.ts'
import { expected, type Start, valuesOf } from './table.ts'

/** The timeout of a call that must succeed. */
const PATIENCE_MS = 90_000
/** How long a call that must fail keeps trying. Longer than a seed's search for the other seeds. */
const ATTEMPT_MS = 15_000

const { row, program } = JSON.parse(process.argv[2] as string) as { row: Start; program: string }
const { joinsDespiteFault, isReadyAlone, formsCluster, keepsState } = expected(row)
const all = [...SEEDS, HOLDER, ...(row.restart === 'member' ? [MEMBER] : [])]
const restarted = { member: [MEMBER], seed: SEEDS.slice(0, 1), seeds: SEEDS, all }[row.restart]
const faulty = restarted[0] as number
const isLockHeld = row.locks && row.restart !== 'all'
// Seeds that move stay down until ordinary lookups have backed off, so that none finds them by luck.
const downtimeMs = row.restart === 'seeds' && row.seeds !== 'addresses' ? 42_000 : 8_000
const violations: string[] = []

execFileSync('mount', ['-t', 'tmpfs', 'tmpfs', '/run'])
const machines = new Machines(row, program)
const call = <T>(on: number[], name: string, ...args: unknown[]) =>
  ask<T>(machines.workers(on), name, ...args)

function check(what: string, results: unknown[], wanted: unknown): void {
  if (results.some((result) => result !== wanted)) violations.push(`${what}: ${results}, expected ${wanted}`)
}

async function checkOneCluster(when: string): Promise<void> {
  check(`one cluster ${when}`, await call(all, 'ready', machines.workers(all).length, PATIENCE_MS), true)
}

async function runAndStop(): Promise<void> {
  await machines.boot(all)
  await Promise.all(all.map((n) => machines.start(n)))
  await checkOneCluster('at first')
  if (row.locks) {
    check('first order number', await call([HOLDER], 'order', PATIENCE_MS), 1)
    check('first lock', await call([HOLDER], 'lock', PATIENCE_MS), true)
  }
  await machines.stop(restarted.filter((n) => n !== HOLDER))
  check('first claim', await call([HOLDER], 'claim', PATIENCE_MS), true)
  if (row.restart === 'all') await machines.stop([HOLDER])
}

/** Starts a machine whose workers immediately compete for the lock and the claim. Returns the claims won. */
async function compete(n: number): Promise<number> {
  // The only disk that has the claim returns last.
  if (n === HOLDER) await sleep(3_000)
  await machines.start(n)
  const isAlone = n === faulty && !joinsDespiteFault
  const isReady = formsCluster && (!isAlone || isReadyAlone)
  const timeoutMs = isReady ? PATIENCE_MS : ATTEMPT_MS
  const [ready, locks, claims] = await Promise.all([
    call([n], 'ready', isAlone ? 1 : row.workers + 1, timeoutMs),
    isAlone || isLockHeld ? call([n], 'lock', ATTEMPT_MS) : [],
    // This claim needs no quorum, so the manual allows a partitioned seed to win one.
    isAlone && isReady ? [] : call([n], 'claim', timeoutMs),
  ])
  check(`m${n} is synced`, ready, isReady)
  check(`m${n} got the lock`, locks, false)
  const healths = await call<Health>([n], 'health')
  check(
    `m${n} passes its probe`,
    healths.map((health) => health.ready),
    isReady,
  )
  if (isAlone || !formsCluster)
    check(
      `m${n} is healthy`,
      healths.map((health) => health.healthy),
      false,
    )
  return claims.filter(Boolean).length
}

async function restart(): Promise<void> {
  for (const n of restarted) machines.move(n)
  await Promise.all([machines.boot(restarted), sleep(downtimeMs)])
  machines.setFault(faulty, true)
  const wins = await Promise.all(restarted.map(compete))
  check('new winners of the claim', [wins.reduce((a, b) => a + b)], keepsState || !formsCluster ? 0 : 1)
}

async function repair(): Promise<void> {
  machines.setFault(faulty, false)
  if (row.fault === 'key') {
    await machines.stop([faulty])
    await machines.boot([faulty])
    await machines.start(faulty)
  }
  await checkOneCluster('after the repair')
  const orders = await call<number>([faulty], 'order', PATIENCE_MS)
  check('next order number', [Math.min(...orders)], row.locks && keepsState ? 2 : 1)
  const problems = (await call<Health>(all, 'health')).flatMap((health) => health.problems)
  check('two groups granted locks', [problems.some(({ code }) => code === 'lock-groups-merged')], false)
}

try {
  await runAndStop()
  await restart()
  await repair()
} catch (error) {
  violations.push(String(error))
}
const title = `${violations.length === 0 ? 'ok  ' : 'FAIL'} ${valuesOf(row).join(' ')}`
process.stdout.write(`${[title, ...violations].join('\n       ')}\n`, () =>
  process.exit(violations.length === 0 ? 0 : 1),
)
