// Checks the guarantee of locks with storage on real processes. HEARSAY_SIM_SEEDS selects other seeds.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import test from 'ava'
import { scratch } from '../support/backups.ts'
import { seeds } from '../support/seeded.ts'
import { FAULTS } from './quorum/faults.ts'
import type { FaultJob, FaultResult } from './quorum/faults-sandboxed.ts'
import { durableUpdatesOf, type Entry, leasesOf, type Span, violationsOf } from './quorum/history.ts'
import { install, obstacle, runInSandbox } from './trials/sandbox.ts'

const WORKERS = 6

const path = (relative: string): string => fileURLToPath(new URL(relative, import.meta.url))

const held = (holder: string, token: number, ...times: number[]): Entry[] =>
  times.map((at) => ({ kind: 'lease', lock: 'job', holder, token, from: at, to: at + 1 }))
const update = (value: number, from: number, to: number): Entry => ({ kind: 'update', value, from, to })
const kindsOf = (entries: Entry[], unsaved: Span[] = []): string[] =>
  violationsOf({ entries, unsaved }).map((text) => text.replace(/:.*/, ''))

test('the checks find two holders, and a token that does not rise', (t) => {
  const first = held('a', 5, 10, 30)
  t.deepEqual(kindsOf([...first, ...held('b', 6, 40, 50)]), [])
  t.deepEqual(kindsOf([...first, ...held('b', 6, 20)]), ['two holders'])
  for (const token of [4, 5])
    t.deepEqual(kindsOf([...first, ...held('b', token, 40)]), ['the token does not rise'])
  const paused: Entry = { kind: 'lease', lock: 'job', holder: 'a', token: 5, from: 35, to: 60 }
  t.deepEqual(kindsOf([...first, ...held('b', 6, 40, 50), paused]), [])
})

test('the checks find a repeated update, unless a crash came before its flush', (t) => {
  t.deepEqual(kindsOf([update(2, 10, 20), update(1, 15, 25)]), [])
  for (const value of [1, 2]) {
    const entries = [update(2, 10, 20), update(value, 40, 50)]
    t.deepEqual(kindsOf(entries, [{ from: 25, to: 30 }]), ['repeated update'])
    t.deepEqual(kindsOf(entries, [{ from: 15, to: 30 }]), [])
  }
})

const why = obstacle()
if (why !== undefined) console.log(`locks under faults are skipped: ${why}`)
const sandboxed = why === undefined ? test.serial : test.serial.skip

const { first, count } = seeds(1)
for (let seed = first; seed < first + count; seed++)
  sandboxed(`with storage, locks stay exclusive and resume, seed ${seed}`, async (t) => {
    t.timeout(900_000)
    const directory = scratch(t)
    const program = await install(directory, undefined, path('./quorum/member.ts'))
    const job: FaultJob = { program, seed, output: join(directory, 'result.json') }
    t.is(await runInSandbox(path('./quorum/faults-sandboxed.ts'), job), 0)
    const result = JSON.parse(readFileSync(job.output, 'utf8')) as FaultResult
    const [leases, updates] = [leasesOf(result).length, durableUpdatesOf(result).length]
    t.log(`${leases} leases, ${updates} updates`)
    for (const [fault, seconds] of result.resumed) t.log(`${fault}: all work after ${seconds} s`)

    t.deepEqual(violationsOf(result).slice(0, 10), [])
    t.is(result.failure, undefined)
    const faults = Object.keys(FAULTS).length
    t.is(result.resumed.length, faults)
    t.true(Math.min(leases, updates) >= faults * WORKERS)
  })
