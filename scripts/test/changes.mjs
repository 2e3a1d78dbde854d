// @ts-check
// Finds out whether the files that a part reads have changed since a commit.
import { ROOT, run, tools } from '../build/tools.mjs'

/** The lines that change after every release. A changed dependency still counts, because its checksum changes too. */
const IGNORED = ['^version = ', '^  PREVIOUS_RELEASE: '].map((line) => `--ignore-matching-lines=${line}`)

/**
 * Whether these paths are as in the commit `base`, also counting uncommitted and untracked files. It is false if git cannot tell, as in a
 * shallow clone.
 *
 * @param {string} base
 * @param {string[]} paths
 * @param {string} [cwd] the clone; by default this one
 * @returns {Promise<boolean>}
 */
export async function isUnchanged(base, paths, cwd = ROOT) {
  /** @type {(...args: string[]) => Promise<boolean>} */
  const printsNothing = async (...args) => {
    const { code, stdout } = await run([...tools.git, ...args, '--', ...paths], {
      quiet: true,
      silent: true,
      cwd,
    })
    return code === 0 && stdout === ''
  }
  return (
    (await printsNothing('diff', '--no-ext-diff', ...IGNORED, `${base}^{commit}`)) &&
    (await printsNothing('ls-files', '--others', '--exclude-standard'))
  )
}
