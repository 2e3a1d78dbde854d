// Dispatches `npm run test:system -- NAME` and `npm run test:package -- NAME` to the test program of that name.
import { fileURLToPath } from 'node:url'
import { run } from '../../scripts/build/tools.mjs'

/**
 * Runs the program that the first command-line argument names, with the remaining arguments, and sets the exit code.
 *
 * @param {string} command the npm script, for the usage text
 * @param {string} base the URL that the programs' paths are relative to
 * @param {Record<string, [path: string, summary: string]>} programs
 */
export async function dispatch(command, base, programs) {
  const [name = '--help', ...args] = process.argv.slice(2)
  if (Object.hasOwn(programs, name)) {
    const file = fileURLToPath(new URL(programs[name][0], base))
    process.exitCode = (await run([process.execPath, file, ...args])).code
    return
  }
  const rows = Object.entries(programs).map(([key, [, summary]]) => `  ${key.padEnd(11)} ${summary}\n`)
  const usage = `npm run ${command} -- NAME [ARGUMENTS]\n\n${rows.join('')}`
  if (name === '--help' || name === '-h') process.stdout.write(usage)
  else {
    process.stderr.write(`there is no program '${name}'\n\n${usage}`)
    process.exitCode = 2
  }
}
