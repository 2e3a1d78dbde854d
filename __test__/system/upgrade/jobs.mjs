// Cron jobs through a rolling upgrade and a rollback of three servers: each run starts once, and no server reports stopped jobs.

import { deepStrictEqual } from 'node:assert'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { ROOT } from '../../../scripts/build/tools.mjs'
import { ask, MemberProcess, nodeCommand } from '../../support/member-process.mjs'
import { freeAddress } from '../../support/ports.mjs'
import { until } from '../../support/until.mjs'

const SERVER = nodeCommand(new URL('./jobs-server.mjs', import.meta.url))
const TASKS = ['bill', 'mail', 'backup', 'report']
/** How long each mix of releases runs jobs. */
const STEP_MS = 3_000

const currentSecond = () => Math.floor(Date.now() / 1_000)

/** @param {number} first @param {number} last @returns {string[]} The runs that are due in these seconds. */
const dueRuns = (first, last) =>
  TASKS.flatMap((task) => Array.from({ length: last - first + 1 }, (_, n) => `${task} ${first + n}`))

/**
 * @param {string} older The package of the older release.
 * @param {string | undefined} data The parent of the storage directories, if the servers have any.
 * @returns {Promise<number>} The number of runs that were due.
 */
async function rollOut(older, data) {
  const seeds = [await freeAddress(), await freeAddress(), await freeAddress()]
  /** @type {MemberProcess[]} */
  const servers = []
  /** @type {{ runs: string[], failures: string[] }[]} */
  const replaced = []
  /** @param {string} release @param {number} index */
  const start = (release, index) => {
    const name = `web-${index}`
    const storage = data === undefined ? undefined : { path: join(data, name) }
    servers[index] = new MemberProcess(name, SERVER)
    return servers[index].call('start', release, { name, bind: seeds[index], seeds, storage }, TASKS)
  }
  const reports = async () => [...replaced, ...(await ask(servers, 'report'))]
  const started = async () => (await reports()).flatMap(({ runs }) => runs)
  try {
    await Promise.all(seeds.map((_, index) => start(older, index)))
    const first = currentSecond() + 1
    for (const release of [ROOT, older]) {
      for (const [index, server] of servers.entries()) {
        await sleep(STEP_MS)
        await server.call('shutdown')
        replaced.push(await server.call('report'))
        await server.kill()
        await start(release, index)
      }
    }
    await sleep(STEP_MS)
    const due = dueRuns(first, currentSecond())
    await until('every run starts', 40_000, async () => {
      const runs = new Set(await started())
      return due.filter((run) => !runs.has(run)).join() || true
    })
    const repeated = (await started()).filter((run, index, all) => all.indexOf(run) !== index)
    const failures = (await reports()).flatMap((report) => report.failures)
    deepStrictEqual({ repeated, failures }, { repeated: [], failures: [] })
    return due.length
  } finally {
    await Promise.all(servers.map((server) => server.kill()))
  }
}

/** @param {string} directory The package of the older release. */
export async function checkJobs(directory) {
  const data = mkdtempSync(join(tmpdir(), 'hearsay-upgrade-'))
  try {
    const runs = (await rollOut(resolve(directory), undefined)) + (await rollOut(resolve(directory), data))
    console.log(
      `each of ${runs} cron runs started once in an upgrade and a rollback, with and without storage`,
    )
  } finally {
    rmSync(data, { recursive: true, force: true })
  }
}
