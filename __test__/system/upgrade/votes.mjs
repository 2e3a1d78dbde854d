// Saved lock votes across releases: two of three voters crash during a partition, and restart with their storage directories as members of
// either release. The third voter, of the older release, must get a lock again.

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { pathToFileURL } from 'node:url'

const timeoutMs = 60_000
/** After this time a silent voter has been replaced, and is no longer certain of the voters. */
const REPLACED_MS = 18_000

/** @param {any} cluster @returns {Promise<number>} */
const tokenOf = (cluster) => cluster.lock('votes', (/** @type {any} */ held) => held.token, { timeoutMs })

/**
 * @param {{ older: any, newer: any, faults: any }} releases `faults` is that of the older release.
 * @param {boolean} isReplaced The two run this release from the start, and replace the third voter before they crash. Otherwise the older
 * release writes their directories.
 * @param {boolean} isRollback The two restart as members of the older release.
 */
async function recover({ older, newer, faults }, isReplaced, isRollback) {
  const directory = mkdtempSync(join(tmpdir(), 'hearsay-upgrade-'))
  /** @type {any[]} */
  const started = []
  /** @param {any} release @param {string} name @param {object} more */
  const start = async ({ Cluster }, name, more) => {
    started.push(await Cluster.start({ name, storage: { path: join(directory, name) }, ...more }))
    return started.at(-1)
  }
  try {
    const before = isReplaced ? newer : older
    const a = await start(before, 'a', {})
    const b = await start(before, 'b', { seeds: [a.self.address] })
    const survivor = await start(older, 'c', { seeds: [a.self.address] })
    const seeds = started.map((cluster) => cluster.self.address)
    await Promise.all(started.map((cluster) => cluster.waitFor({ members: 3, timeoutMs })))
    await tokenOf(a)
    await tokenOf(survivor)
    faults(survivor).cut(seeds.slice(0, 2))
    if (isReplaced) await sleep(REPLACED_MS)
    const last = await tokenOf(b)
    await Promise.all([a.stop(), b.stop()])
    if (!isReplaced) await sleep(REPLACED_MS)
    const after = isRollback ? older : newer
    await start(after, 'a', { bind: seeds[0], seeds })
    faults(survivor).heal()
    await survivor.waitFor({ members: 2, timeoutMs })
    await start(after, 'b', { bind: seeds[1], seeds })
    const token = await tokenOf(survivor)
    if (token <= last) throw new Error(`a lock got token ${token} after ${last}`)
  } finally {
    await Promise.all(started.map((cluster) => cluster.stop()))
    rmSync(directory, { recursive: true, force: true })
  }
}

/** @param {string} directory The package of the older release. @param {any} older @param {any} newer */
export async function checkSavedVotes(directory, older, newer) {
  const { faults } = await import(pathToFileURL(join(resolve(directory), 'dist/testing.js')).href)
  const releases = { older, newer, faults }
  await Promise.all([
    recover(releases, false, false),
    recover(releases, true, false),
    recover(releases, true, true),
  ])
  console.log('locks return after two voters restart with directories of either release, also in a rollback')
}
