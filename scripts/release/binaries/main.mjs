// `npm run release:binaries [-- SUFFIX...] [--no-build]`: builds the binary of every platform that this machine can, checks what each file
// is, and runs a smoke that joins two members and reads a disk again where something here can run it. One line per target; what
// cannot be done is said to be skipped and why. The files are left in .cache/binaries/out. The last line is `N passed, N failed`, and how
// many were skipped.
//
// Builds for other platforms are made on an x64 Linux, with zig as the linker. Nothing of this is needed by `npm test`.
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { delimiter, join } from 'node:path'
import { parseArgs } from 'node:util'
import { setup } from '../../build/setup.mjs'
import { ROOT, run, tally } from '../../build/tools.mjs'
import { describe, faultsOf, inspect } from './inspect.mjs'
import { CACHE, libnode, Missing, runner, rust, zig } from './kit.mjs'
import { packageOf, TARGETS } from './targets.mjs'

const OUT = join(CACHE, 'out')
const TARGET_DIR = join(ROOT, 'target', 'binaries')
const SMOKE_MS = 300_000

const { values, positionals } = parseArgs({
  options: { build: { type: 'boolean', default: true } },
  allowPositionals: true,
  allowNegative: true,
})

/** Builds the library for one target, and returns its path. */
async function build({ triple, stand = triple, glibc }) {
  if (process.platform !== 'linux' || process.arch !== 'x64')
    throw new Missing('builds are made on an x64 Linux')
  const { program, folder } = await zig()
  const std = await rust(stand)
  const windows = stand.includes('windows')
  const extra = {
    ...std.env,
    PATH: [join(folder, 'bin'), process.env.PATH].join(delimiter),
    PYTHONPATH: folder,
    CARGO_TARGET_DIR: TARGET_DIR,
    MACOSX_DEPLOYMENT_TARGET: '13.0',
    ...(stand.includes('musl') ? { RUSTFLAGS: '-C target-feature=-crt-static' } : {}),
    ...(windows ? { LIBNODE_PATH: await libnode() } : {}),
  }
  const wanted = glibc === undefined ? stand : `${stand}.${glibc}`
  const options = ['--profile', 'addon', '-p', 'hearsay-addon', '--target', wanted]
  const line = [program, 'zigbuild', '--locked', ...std.options, ...options]
  const { code, output } = await run(line, { quiet: true, env: extra })
  if (code !== 0) throw new Error(`the build failed:\n${output}`)
  const name = windows ? 'hearsay.dll' : stand.includes('darwin') ? 'libhearsay.dylib' : 'libhearsay.so'
  return join(TARGET_DIR, stand, 'addon', name)
}

const SMOKE = `import { createSocket } from 'node:dgram'
import { statSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { dirname, join } from 'node:path'
import { Cluster } from 'hearsay'
const began = performance.now()
const a = await Cluster.start({ name: 'a' })
const b = await Cluster.start({ name: 'b', seeds: [a.self.address], joinTimeoutMs: 60000 })
await a.waitFor({ members: 2, timeoutMs: 60000 })
await b.waitFor({ members: 2, timeoutMs: 60000 })
b.state.set('key', { on: true })
for (let turn = 0; a.state.get('key') === undefined; turn++) {
  if (turn === 3000) throw new Error('the key did not come')
  await new Promise((resolve) => setTimeout(resolve, 20))
}
const { on } = a.state.get('key')
// Writes so much that the file of the store is rewritten, and reads it again.
const storage = { path: join(dirname(process.argv[2]), 'store') }
const c = await Cluster.start({ name: 'c', storage })
for (let turn = 0; turn < 40; turn++) {
  c.state.set('long', String(turn).padEnd(60000))
  await c.state.flush({ timeoutMs: 60000 })
}
await c.stop()
const again = await Cluster.start({ name: 'c', storage })
const kept = again.state.get('long')
if (kept?.trim() !== '39') throw new Error('the disk holds ' + kept?.trim())
await again.stop()
const bytes = statSync(join(storage.path, 'hearsay.log')).size
if (bytes > 1800000) throw new Error('the file was not rewritten: ' + bytes)
// The port of the next one belongs to a program that stops receiving while it is asked who it is.
const [datagrams, streams] = [createSocket('udp4'), createServer()]
await new Promise((resolve) => streams.listen(0, '127.0.0.1', resolve))
const { port } = streams.address()
await new Promise((resolve) => datagrams.bind(port, '127.0.0.1', resolve))
setTimeout(() => datagrams.close(), 500)
const refused = await Cluster.start({ name: 'd', bind: '127.0.0.1:' + port }).catch(({ code }) => code)
if (refused !== 'ERR_HEARSAY_BIND') throw new Error('a port in use was not refused: ' + refused)
streams.close()
await b.leave()
await a.stop()
const { platform, arch, version } = process
writeFileSync(process.argv[2], JSON.stringify({ on, platform, arch, version, ms: Math.round(performance.now() - began) }))
`

/** The README's example, with its output written to the result file. */
function example() {
  const [, code] = /```ts\r?\n([\s\S]*?)```/.exec(readFileSync(join(ROOT, 'README.md'), 'utf8'))
  return `import { writeFileSync } from 'node:fs'
const lines = []
console.log = (...words) => lines.push(words.join(' '))
${code}
writeFileSync(process.argv[2], JSON.stringify(lines))
`
}

/** Installs a binary together with the library, and runs the smoke test with a Node.js for its platform. Returns the result. */
async function smoke({ suffix, run: how }, file) {
  const started = await runner(how)
  const app = join(started.tree === undefined ? CACHE : join(started.tree, 'tmp'), `app-${suffix}`)
  rmSync(app, { recursive: true, force: true })
  const [library, platform] = ['hearsay', packageOf(suffix)].map((name) => join(app, 'node_modules', name))
  mkdirSync(join(library, 'native'), { recursive: true })
  mkdirSync(platform, { recursive: true })
  for (const part of ['dist', 'package.json', 'native/hearsay.cjs']) {
    cpSync(join(ROOT, part), join(library, part), { recursive: true })
  }
  cpSync(file, join(platform, `hearsay.${suffix}.node`))
  const { version } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'))
  const manifest = { name: packageOf(suffix), version, main: `hearsay.${suffix}.node` }
  writeFileSync(join(platform, 'package.json'), JSON.stringify(manifest))
  // The folder is a package, because otherwise `hearsay` would resolve to the repository that contains it.
  writeFileSync(join(app, 'package.json'), '{"private":true}')
  writeFileSync(join(app, 'smoke.mjs'), SMOKE)
  cpSync(join(ROOT, 'scripts/release/binaries/failover.mjs'), join(app, 'failover.mjs'))
  writeFileSync(join(app, 'example.mjs'), example())
  // The loader picks a binary by the system's C library, and this musl Node.js runs on a glibc system.
  const env = suffix.endsWith('musl') ? { HEARSAY_ADDON_PATH: join(platform, manifest.main) } : {}
  const resultOf = async (name, ...args) => {
    const resultFile = join(app, `${name}.json`)
    const limit = ['timeout', '--kill-after=5', String(SMOKE_MS / 1000)]
    const line =
      started.tree === undefined
        ? [...limit, ...started, join(app, `${name}.mjs`), resultFile, ...args]
        : [...limit, ...inWine(started, `/tmp/app-${suffix}`, name)]
    const { code, output } = await run(line, { quiet: true, cwd: app, env })
    // Under wine there is no standard output, so the result is always written to a file.
    if (!existsSync(resultFile)) throw new Error(`${name} failed with code ${code}:\n${output.slice(-2000)}`)
    return JSON.parse(readFileSync(resultFile, 'utf8'))
  }
  const result = await resultOf('smoke')
  const printed = (await resultOf('example')).join('\n')
  if (!/^beta true\nhello\ntoken \d+$/.test(printed)) throw new Error(`the example printed:\n${printed}`)
  // A Node.js that is started through an emulator or a loader needs the same to start a copy of itself.
  const failover = await resultOf('failover', `--node=${JSON.stringify(started)}`)
  if (failover.witnessed !== 1 || !failover.isPortFree)
    throw new Error(`failover: ${JSON.stringify(failover)}`)
  return { ...result, ...failover }
}

/**
 * The command that runs the smoke test under wine. It runs in a separate process namespace, so that no process of wine stays behind.
 * Node.js for Windows cannot use a Linux pipe as its standard output or error, so both go to a file. The registry of wine is created
 * anew each time, because the end of the namespace leaves a half-written one.
 */
function inWine({ tree, node }, app, name) {
  const script = `mount -t proc proc "$1/proc" && mount --rbind /dev "$1/dev" && mkdir -p "$1/node" && mount --bind "$2" "$1/node" &&
    mount -t tmpfs tmpfs "$1/root" || exit
    chroot "$1" env HOME=/root WINEDEBUG=-all WINEDLLOVERRIDES=mscoree,mshtml= PATH=/usr/bin:/bin \\
    wine /node/node.exe "Z:$3/${name}.mjs" "Z:$3/${name}.json" >"$1$3/log" 2>&1
    code=$?; cat "$1$3/log"; exit $code`
  return ['unshare', '--mount', '--pid', '--fork', '--kill-child', 'sh', '-c', script, 'sh', tree, node, app]
}

const { say, end } = tally()

if (values.build) await setup()
mkdirSync(OUT, { recursive: true })
for (const target of TARGETS) {
  const { suffix, skip, stand } = target
  if (positionals.length > 0 && !positionals.includes(suffix)) continue
  const file = join(OUT, `hearsay.${suffix}.node`)
  try {
    if (skip !== undefined) throw new Missing(skip)
    if (values.build) cpSync(await build(target), file)
    if (!existsSync(file)) throw new Missing('not built yet')
    const bytes = readFileSync(file)
    const description =
      describe(bytes) + (stand === undefined ? '' : ` (${stand}, to try; the shipped one is built by ci)`)
    const wrong = faultsOf(inspect(bytes), target)
    if (wrong.length > 0) throw new Error(`${description}: ${wrong.join('; ')}`)
    let ran = 'linked only'
    if (target.run !== undefined) {
      try {
        const { version, platform, arch, ms, ledMs } = await smoke(target, file)
        ran = `two members joined and one came back from its disk on Node ${version} ${platform} ${arch} (${target.run}) in ${ms} ms`
        ran += `; the README's example ran, and a killed leader failed over in ${ledMs} ms`
      } catch (error) {
        if (!(error instanceof Missing)) throw new Error(`${description}: ${error.message}`)
        say(undefined, `${suffix.padEnd(17)} not run: ${error.message}`)
      }
    }
    say(true, `${suffix.padEnd(17)} ${description}; ${ran}`)
  } catch (error) {
    say(error instanceof Missing ? undefined : false, `${suffix.padEnd(17)} ${error.message}`)
  }
}
end()
