// Functions that the scripts share. They use only Node's own modules, because they run before anything is installed.
import { spawn } from 'node:child_process'
import { createHash } from 'node:crypto'
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { constants, cpus, loadavg, setPriority, tmpdir } from 'node:os'
import { delimiter, dirname, join } from 'node:path'

/** The folder of the repository. */
export const ROOT = dirname(dirname(import.meta.dirname))

const STAMPS = join(ROOT, 'node_modules', '.cache', 'hearsay')

// `npm test --silent` silences this npm. It also hands the setting to each npm that is called below it, which would then fail without a word.
if (process.env.npm_config_loglevel === 'silent') delete process.env.npm_config_loglevel

/** On Windows `npm` is a batch file, and its shell would split a path with spaces. So its script is preferred. */
const npmScript = [
  process.env.npm_execpath,
  join(dirname(process.execPath), 'node_modules/npm/bin/npm-cli.js'),
].find((path) => path?.endsWith('.js') && existsSync(path))

/** Command lines that need no shell: [program, ...arguments]. */
export const tools = {
  npm: npmScript === undefined ? ['npm'] : [process.execPath, npmScript],
  napi: [process.execPath, join(ROOT, 'node_modules/@napi-rs/cli/dist/cli.js')],
  tsc: [process.execPath, join(ROOT, 'node_modules/typescript/bin/tsc')],
  typecheck: [process.execPath, join(ROOT, 'node_modules/typescript7/bin/tsc')],
  ava: [process.execPath, join(ROOT, 'node_modules/ava/entrypoints/cli.js')],
  biome: [process.execPath, join(ROOT, 'node_modules/@biomejs/biome/bin/biome')],
  cargo: ['cargo'],
  git: ['git', '-c', 'safe.directory=*'],
}

/**
 * Runs a command in the repository, or in `cwd`; `env` adds to the environment. With `asks` it can ask the person at the terminal. With `collect` its output is shown on stderr and also
 * given back, with `quiet` only given back, with `silent` a missing program is not reported either; with `toStderr` everything it
 * prints goes to stderr, so that stdout stays the caller's. With `captures` its stdout is only given back, and its stderr is shown.
 * With `yields` it has the lowest priority. `onOutput` receives the output that is given back, as it arrives.
 *
 * @param {string[]} line
 * @param {{ asks?: boolean, captures?: boolean, collect?: boolean, onOutput?: (text: string) => void, quiet?: boolean, silent?: boolean, toStderr?: boolean, yields?: boolean, cwd?: string, env?: NodeJS.ProcessEnv }} [options]
 * @returns {Promise<{ code: number, output: string, stdout: string }>} `output` is what it wrote to both
 */
export function run(
  line,
  {
    asks = false,
    captures = false,
    collect = false,
    onOutput,
    quiet = false,
    silent = false,
    toStderr = false,
    yields = false,
    cwd = ROOT,
    env,
  } = {},
) {
  const [program, ...args] = line
  return new Promise((resolve) => {
    const piped = collect || quiet
    const printsTo = piped || captures ? 'pipe' : toStderr ? 2 : 'inherit'
    const child = spawn(program, args, {
      cwd,
      env: env ? { ...process.env, ...env } : process.env,
      stdio: [asks ? 'inherit' : 'ignore', printsTo, piped ? 'pipe' : 'inherit'],
      // npm is a batch file on Windows.
      shell: process.platform === 'win32' && program === 'npm',
    })
    try {
      if (yields && child.pid !== undefined) setPriority(child.pid, constants.priority.PRIORITY_LOW)
    } catch {
      // It has ended already, or the system forbids that. Then it only takes more of the processors.
    }
    let [output, stdout] = ['', '']
    for (const stream of [child.stdout, child.stderr]) {
      stream?.setEncoding('utf8')
      stream?.on('data', (text) => {
        output += text
        if (stream === child.stdout) stdout += text
        if (collect) process.stderr.write(text)
        onOutput?.(text)
      })
    }
    child.on('error', (error) => {
      if (!silent) process.stderr.write(`${program}: ${error.message}\n`)
      resolve({ code: 127, output, stdout })
    })
    child.on('close', (code) => resolve({ code: code ?? 1, output, stdout }))
  })
}

/**
 * Runs a command without showing what it prints, and returns its standard output. Throws if the command fails.
 *
 * @param {string[]} line
 * @param {Parameters<typeof run>[1]} [options]
 */
export async function must(line, options) {
  const { code, output, stdout } = await run(line, { quiet: true, ...options })
  if (code !== 0) throw new Error(`${line.slice(0, 4).join(' ')} failed:\n${output}`)
  return stdout
}

/**
 * Installs npm packages into a folder, which becomes a project of its own. Throws if they cannot be fetched.
 *
 * @param {string} folder
 * @param {string[]} packages
 * @param {string[]} flags of npm
 */
export async function installPackages(folder, packages, ...flags) {
  mkdirSync(folder, { recursive: true })
  writeFileSync(join(folder, 'package.json'), '{"private":true}')
  await must([...tools.npm, 'install', '--no-audit', '--no-fund', ...flags, ...packages], { cwd: folder })
}

/**
 * The path of a program on PATH or in these folders.
 *
 * @param {string} name
 * @param {string[]} folders
 */
export function which(name, ...folders) {
  const file = process.platform === 'win32' ? `${name}.exe` : name
  const all = [...(process.env.PATH ?? '').split(delimiter), ...folders]
  return all.map((folder) => join(folder, file)).find((path) => existsSync(path))
}

/**
 * Makes a folder that is removed when this process ends.
 *
 * @param {string} name
 */
export function temporary(name) {
  const folder = mkdtempSync(join(tmpdir(), `hearsay-${name}-`))
  process.on('exit', () => rmSync(folder, { recursive: true, force: true }))
  return folder
}

/**
 * The names in an option of the command line, separated by commas, each of which must be one of `all`. Without the option, all of them.
 *
 * @param {string | undefined} given
 * @param {string[]} all
 */
export function choose(given, all) {
  const chosen = given?.split(',') ?? all
  const wrong = chosen.filter((name) => !all.includes(name))
  if (wrong.length > 0) throw new Error(`${wrong.join(', ')}: choose from ${all.join(', ')}`)
  return chosen
}

/** What a benchmark runs on: `text` is for people, the rest for the report. */
export function machine() {
  const [count, cpu, node, load] = [cpus().length, cpus()[0]?.model.trim(), process.version, loadavg()[0]]
  return {
    text: `${count} x ${cpu}, Node.js ${node}, load ${load?.toFixed(1)}`,
    cpus: count,
    cpu,
    node,
    load,
  }
}

/**
 * Prints a table, with as many digits of each number as people need.
 *
 * @param {Record<string, object> | object[]} rows
 */
export function printTable(rows) {
  const short = (value) => (Math.abs(value) < 100 ? Number(value.toPrecision(3)) : Math.round(value))
  const text = JSON.stringify(rows, (_, value) => (typeof value === 'number' ? short(value) : value))
  console.table(JSON.parse(text))
}

/**
 * Prints and counts the results of a script. `end` prints their numbers, and sets the exit code. `ok` is undefined for what could not be
 * tried, which is only counted if there is such a thing.
 */
export function tally() {
  let [passed, failed, skipped] = [0, 0, 0]
  return {
    /** @type {(ok: boolean | undefined, text: string) => void} */
    say(ok, text) {
      if (ok) passed++
      else if (ok === undefined) skipped++
      else failed++
      console.log(`${ok ? 'ok  ' : ok === undefined ? 'skip' : 'FAIL'} ${text}`)
    },
    end() {
      console.log(`${passed} passed, ${failed} failed${skipped > 0 ? `, ${skipped} skipped` : ''}`)
      process.exitCode = failed === 0 ? 0 : 1
    },
  }
}

function* files(path) {
  if (!statSync(path).isDirectory()) {
    yield path
    return
  }
  for (const name of readdirSync(path).sort()) {
    if (name !== 'target' && name !== 'node_modules') yield* files(join(path, name))
  }
}

/**
 * A hash of what is in these files and folders, and of `extra`.
 *
 * @param {string[]} paths
 * @param {string} [extra]
 */
export function fingerprint(paths, extra = '') {
  const hash = createHash('sha256').update(extra)
  for (const path of paths) {
    for (const file of files(join(ROOT, path)))
      hash.update(`\0${file.slice(ROOT.length)}\0`).update(readFileSync(file))
  }
  return hash.digest('hex')
}

/**
 * Whether this step was already done with this fingerprint.
 *
 * @param {string} step
 * @param {string} print
 */
export function isFresh(step, print) {
  const stamp = join(STAMPS, step)
  return existsSync(stamp) && readFileSync(stamp, 'utf8') === print
}

/**
 * Notes that this step was done with this fingerprint.
 *
 * @param {string} step
 * @param {string} print
 */
export function markFresh(step, print) {
  mkdirSync(STAMPS, { recursive: true })
  writeFileSync(join(STAMPS, step), print)
}
