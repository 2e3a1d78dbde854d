// Prepares a clone: installs the locked npm packages, builds the addon, and compiles the TypeScript. It does only what is missing or
// out of date, and prints to stderr. npm calls it with `--prepare` before it packs the library, also when it installs it from a git URL.
// `--bindings` only regenerates the addon's loader and types in `native/`, without waiting for an optimised build.
// `--install` only installs the npm packages. `--dev` builds the unoptimised addon instead.
//
// The variable HEARSAY_BUILT can name another clone whose binary is taken, so that nothing is compiled. A binary of another version is not.
import { copyFileSync, existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { buildDevAddon } from './dev-addon.mjs'
import { withHeartbeat } from './heartbeat.mjs'
import { fingerprint, isFresh, markFresh, ROOT, run, temporary, tools } from './tools.mjs'

const say = (text) => process.stderr.write(`hearsay: ${text}\n`)

/** @type {{ name: string, seconds: number }[]} */
const buildTimes = []

/** Returns the steps that have finished since the last call, with their times. */
export const takeBuildTimes = () => buildTimes.splice(0)

/** @type {(name: string, began: number) => void} */
function finished(name, began) {
  const seconds = (performance.now() - began) / 1000
  buildTimes.push({ name, seconds })
  say(`${name}: done in ${seconds.toFixed(1)} s`)
}

async function step(name, text, print, isThere, work, check) {
  if (isThere && isFresh(name, print())) return
  await check?.()
  say(text)
  const began = performance.now()
  for (const line of work) {
    const { code } = await withHeartbeat(text, run(line, { toStderr: true }))
    if (code !== 0) throw new Error(`${line.slice(0, 3).join(' ')} failed with code ${code}`)
  }
  // Computed again, because the build of the addon writes the loader and its types, which belong to the fingerprint.
  markFresh(name, print())
  finished(name, began)
}

/** Throws if a program is missing that the build of the addon needs. The message says how to install it. */
async function checkCompilers() {
  const isInstalled = async (program) =>
    (await run([program, '--version'], { quiet: true, silent: true })).code === 0
  const missing = []
  if (!(await isInstalled('cargo'))) {
    missing.push('Rust (`cargo` was not found): install it as https://rustup.rs says and open a new shell')
  }
  if (process.platform !== 'win32' && !(await isInstalled(process.env.CC ?? 'cc'))) {
    const how =
      process.platform === 'darwin' ? 'xcode-select --install' : 'the package gcc or build-essential'
    missing.push(`a C compiler (\`cc\` was not found): ${how}`)
  }
  if (missing.length > 0)
    throw new Error(`the native addon is compiled here, which needs ${missing.join('; and ')}`)
}

const binaries = (root) => readdirSync(join(root, 'native')).filter((name) => name.endsWith('.node'))

const versionOf = (root) => JSON.parse(readFileSync(join(root, 'package.json'), 'utf8')).version

/** No package may run a script while it is installed: our own one would start this file again. */
export const NPM_CI = [...tools.npm, 'ci', '--no-audit', '--no-fund', '--ignore-scripts', '--loglevel=error']

/** @type {Promise<void> | undefined} */
let installation

/** Installs the locked npm packages, unless they are installed. Concurrent callers share one installation. */
export function install() {
  installation ??= step(
    'install',
    'installing the locked npm packages',
    () => fingerprint(['package-lock.json'], process.version),
    existsSync(join(ROOT, 'node_modules/.package-lock.json')),
    [NPM_CI],
  )
  return installation
}

/**
 * Prepares the library for packing, with the optimised addon in `native/`.
 *
 * @param {{ installs?: boolean }} [options] `installs`: whether to install the npm packages
 */
export async function setup({ installs = true } = {}) {
  // Fail before the installation, which takes a while.
  if (!process.env.HEARSAY_BUILT && binaries(ROOT).length === 0) await checkCompilers()
  if (installs) await install()
  await buildAddon()
  await compile()
}

/**
 * Prepares the library with the unoptimised addon, which builds several times faster. Returns the environment variables that make a
 * process load that addon.
 *
 * @param {() => Promise<unknown>} [buildJavaScript] runs while the addon compiles; by default it installs all packages and writes `dist`
 */
export async function setupDev(buildJavaScript = () => install().then(compile)) {
  await checkCompilers()
  const text = 'building the unoptimised addon (the first time, about a minute on two cores)'
  say(text)
  const began = performance.now()
  const addon = withHeartbeat(text, buildDevAddon()).then((env) => {
    finished('unoptimised addon', began)
    return env
  })
  // Both must finish before a failure is reported, or a build would outlive this process.
  const results = await Promise.allSettled([addon, buildJavaScript()])
  for (const { status, reason } of results) if (status === 'rejected') throw reason
  return results[0].value
}

/** Adds to `found` what a crate and those crates of this repository that it needs are built from. */
function sourcesOf(crate, found = new Set()) {
  const folder = `crates/${crate}`
  const manifest = `${folder}/Cargo.toml`
  if (found.has(manifest)) return found
  found.add(manifest)
  for (const name of ['src', 'build.rs'])
    if (existsSync(join(ROOT, folder, name))) found.add(`${folder}/${name}`)
  for (const [, other] of readFileSync(join(ROOT, manifest), 'utf8').matchAll(/^hearsay-([\w-]+)/gm))
    sourcesOf(other, found)
  return found
}

const BINDINGS = ['hearsay.cjs', 'hearsay.d.cts']

/** The command that builds the addon, its loader and its types into a directory. */
const napiBuild = (into, ...flags) => [
  ...[...tools.napi, 'build', '--platform', '--manifest-path', 'crates/addon/Cargo.toml', '-o', into],
  ...['--js', BINDINGS[0], '--dts', BINDINGS[1], ...flags, '--', '--locked'],
]

/** Regenerates the loader and its types. The unoptimised binary of that build stays out of `native/`. */
async function buildBindings() {
  await install()
  const into = temporary('bindings')
  const { code } = await withHeartbeat('building the bindings', run(napiBuild(into), { toStderr: true }))
  if (code !== 0) throw new Error(`napi build failed with code ${code}`)
  for (const name of BINDINGS) copyFileSync(join(into, name), join(ROOT, 'native', name))
}

async function buildAddon() {
  const crates = [...sourcesOf('addon'), 'Cargo.toml', 'Cargo.lock']
  const generated = BINDINGS.map((name) => `native/${name}`)
  const print = () => fingerprint([...crates, ...generated], `addon ${process.platform}-${process.arch}`)
  const built = process.env.HEARSAY_BUILT
  if (built && binaries(ROOT).length === 0 && versionOf(built) === versionOf(ROOT)) {
    for (const name of binaries(built)) copyFileSync(join(built, 'native', name), join(ROOT, 'native', name))
    markFresh('addon', print())
  }
  await step(
    'addon',
    'building the optimised addon (the first time, about 5 minutes on two cores)',
    print,
    binaries(ROOT).length > 0 && generated.every((file) => existsSync(join(ROOT, file))),
    [napiBuild('native', '--profile', 'local')],
    checkCompilers,
  )
}

function compile() {
  return step(
    'dist',
    'compiling TypeScript',
    () =>
      fingerprint([
        'ts',
        // Some files of `ts` are generated from these.
        'scripts/build/generate.mjs',
        'scripts/build/generate-options.mjs',
        'crates/proto/src/shared/config/mod.rs',
        'crates/addon/src/codes.rs',
        'crates/messages/src/exchange',
        'crates/proto/src/shared/metrics.rs',
        'crates/runtime/src/metrics.rs',
        'crates/addon/src/events.rs',
        'tsconfig.json',
        'scripts/build/bundled.mjs',
        'scripts/build/compile.mjs',
        'scripts/build/pages.mjs',
        'native/hearsay.d.cts',
        'package-lock.json',
      ]),
    existsSync(join(ROOT, 'dist/index.js')),
    [[process.execPath, 'scripts/build/compile.mjs']],
  )
}

/** Whether npm prepares the clone only because somebody installs packages in it. */
function isOnlyInstalling() {
  const { npm_lifecycle_event: event, npm_command: command = '', INIT_CWD: folder } = process.env
  return event === 'prepare' && folder === process.cwd() && !['pack', 'publish'].includes(command)
}

const given = (name) => process.argv.includes(name)
if (import.meta.main && !(given('--prepare') && isOnlyInstalling())) {
  try {
    // npm has installed the packages before it prepares a git URL. `npm pack` in a new clone has not.
    const installs = !given('--prepare') || !existsSync(join(ROOT, 'node_modules/.package-lock.json'))
    if (given('--install')) await install()
    else if (given('--dev')) await setupDev()
    else await (given('--bindings') ? buildBindings() : setup({ installs }))
    say('ready')
  } catch (error) {
    say(error.message)
    if (process.argv.includes('--prepare')) {
      say(
        'a git URL brings only the sources; a tarball from `npm run pack` brings the binary and compiles nothing',
      )
    }
    process.exitCode = 1
  }
}
