// Prepares a clone: installs the locked npm packages, builds the addon, and compiles the TypeScript. It does only what is missing or
// out of date, and prints to stderr. `--build`, which `npm run build` passes, does the same; `--dev` builds the addon faster, without
// optimisation. npm calls it with `--prepare` before it packs the library, also when it installs it from a git URL.
//
// The variable HEARSAY_BUILT can name another clone whose binary is taken, so that nothing is compiled. A binary of another version is not.
import { copyFileSync, existsSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { fingerprint, isFresh, markFresh, ROOT, run, tools } from './tools.mjs'

const say = (text) => process.stderr.write(`hearsay: ${text}\n`)

async function step(name, text, print, isThere, work, check) {
  if (isThere && isFresh(name, print())) return
  await check?.()
  say(text)
  const began = performance.now()
  for (const line of work) {
    const { code } = await run(line, { toStderr: true })
    if (code !== 0) throw new Error(`${line.slice(0, 3).join(' ')} failed with code ${code}`)
  }
  // Computed again, because the build of the addon writes the loader and its types, which belong to the fingerprint.
  markFresh(name, print())
  say(`done in ${((performance.now() - began) / 1000).toFixed(1)} s`)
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

/**
 * Installs, builds and compiles what is missing or out of date.
 *
 * @param {{ dev?: boolean, install?: boolean, build?: boolean }} [options] `install`: whether to install the npm packages; `build`:
 * whether to build the addon and compile the TypeScript
 */
export async function setup({ dev = process.env.HEARSAY_DEV === '1', install = true, build = true } = {}) {
  // Before the packages are installed, so that nobody waits for them in vain.
  if (build && !process.env.HEARSAY_BUILT && binaries(ROOT).length === 0) await checkCompilers()
  if (install) {
    await step(
      'install',
      'installing the locked npm packages',
      () => fingerprint(['package-lock.json'], process.version),
      existsSync(join(ROOT, 'node_modules/.package-lock.json')),
      // No package may run a script while it is installed. Our own one would start this file again.
      [[...tools.npm, 'ci', '--no-audit', '--no-fund', '--ignore-scripts']],
    )
  }
  if (build) await buildAll(dev)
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

async function buildAll(dev) {
  const crates = [...sourcesOf('addon'), 'Cargo.toml', 'Cargo.lock']
  const generated = ['native/hearsay.cjs', 'native/hearsay.d.cts']
  // The profile of releases, so that tests and benches run what users get.
  const profile = dev ? 'dev' : 'addon'
  const files = ['-o', 'native', '--js', 'hearsay.cjs', '--dts', 'hearsay.d.cts']
  const napi = [...tools.napi, 'build', '--platform', '--manifest-path', 'crates/addon/Cargo.toml', ...files]
  const minutes = dev ? 'a minute' : 'a few minutes the first time'
  const platform = `${process.platform}-${process.arch}`
  const print = () => fingerprint([...crates, ...generated], `${profile} ${platform}`)
  const built = process.env.HEARSAY_BUILT
  if (built && binaries(ROOT).length === 0 && versionOf(built) === versionOf(ROOT)) {
    for (const name of binaries(built)) copyFileSync(join(built, 'native', name), join(ROOT, 'native', name))
    markFresh('addon', print())
  }
  await step(
    'addon',
    `building the native addon (${profile}; takes ${minutes})`,
    print,
    binaries(ROOT).length > 0 && generated.every((file) => existsSync(join(ROOT, file))),
    [[...napi, ...(dev ? [] : ['--profile', profile]), '--', '--locked']],
    checkCompilers,
  )
  await step(
    'dist',
    'compiling TypeScript',
    () =>
      fingerprint([
        'ts',
        // Some files of `ts` are generated from these.
        'scripts/build/generate.mjs',
        'scripts/build/generate-options.mjs',
        'crates/proto/src/config.rs',
        'crates/proto/src/metrics.rs',
        'crates/runtime/src/metrics.rs',
        'crates/addon/src/events.rs',
        'tsconfig.json',
        'scripts/build/compile.mjs',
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
if (import.meta.filename === process.argv[1] && !(given('--prepare') && isOnlyInstalling())) {
  try {
    const dev = given('--dev') || process.env.HEARSAY_DEV === '1'
    // npm has installed the packages before it prepares a git URL. `npm pack` in a new clone has not.
    const install = !given('--prepare') || !existsSync(join(ROOT, 'node_modules/.package-lock.json'))
    await setup({ dev, install })
    say('ready')
  } catch (error) {
    say(error.message)
    if (process.argv.includes('--prepare')) {
      say(
        'a git URL brings the sources only; `npm install hearsay` brings the published binary and compiles nothing',
      )
    }
    process.exitCode = 1
  }
}
