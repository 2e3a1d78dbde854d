// The course of a trial with a history: faults of a crew, and between them scenes that provoke one promise each.
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

/** The longest wait for something that is promised without a time. It is long because the machine may be busy. */
export const PATIENCE_MS = 90_000

/** The option `storage` of a member, whose trial has given it `TRIAL_FOLDER`. */
export const storageOf = (name) => ({ path: join(process.env.TRIAL_FOLDER, name) })

/** Calls `act` with a temporary folder, and removes that afterwards. */
export async function withFolder(act) {
  const folder = await mkdtemp(join(tmpdir(), 'hearsay-trial-'))
  try {
    return await act(folder)
  } finally {
    await rm(folder, { recursive: true, force: true })
  }
}

/**
 * Calls `begin`, plays the rounds and kills the crew. Each round has `faults` faults, and then the next of the `scenes`. `settle` is awaited
 * before and after a scene. Returns how often each fault and scene was played, and as `violations` what has ended the rounds early.
 */
export async function play(crew, { rounds, faults, begin, scenes, settle, print }) {
  const played = {}
  const names = Object.keys(scenes)
  let step = 'the start'
  const take = async (round, name, ended) => {
    step = `round ${round}, '${name}'`
    await ended
    played[name] = (played[name] ?? 0) + 1
  }
  try {
    await begin()
    for (let round = 1, count = 0; round <= rounds; round++) {
      for (let n = 0; n < faults; n++) {
        const { name, ended } = crew.begin(++count)
        await take(round, name, ended)
      }
      await settle()
      const name = names[(round - 1) % names.length]
      await take(round, name, scenes[name](round))
      await settle()
      if (round % 10 === 0) print(`${round} rounds`)
    }
    return { played, violations: [] }
  } catch (error) {
    return { played, violations: [`${step}: ${error.message}`] }
  } finally {
    await crew.killAll()
  }
}
