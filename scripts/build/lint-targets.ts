// `npm run lint:targets [-- TARGET...]`: runs clippy on the platform-specific crates and their tests for each target of package.json, with
// warnings as errors. It links nothing, so it needs no SDK. A target is skipped if its standard library is not installed and cannot be
// downloaded.
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { buildStd, compiledStd, stdSource, sysroot } from './std-source.ts'
import { choose, must, ROOT, run, tally, tools } from './tools.mjs'

const CRATES = ['hearsay-runtime', 'hearsay-addon']
const read = (file: string): string => readFileSync(join(ROOT, file), 'utf8')

/** Cargo options that avoid compiling C, for which each target would need its own compiler and headers. */
function withoutC(target: string): string[] {
  const [, version] = /^name = "ring"\nversion = "(.+)"$/m.exec(read('Cargo.lock')) ?? []
  // Settings under a crate's `links` name replace its build script.
  const links = `ring_core_${version?.replaceAll('.', '_')}_`
  return ['--features', 'blake3/pure', '--config', `target.${target}.${links}.rustc-link-lib=[]`]
}

/**
 * Lints one target, and returns whether it is clean. `std` is the sysroot of a target that is not installed. The lint reuses the macros
 * and build scripts of `npm test`, which `-Zbuild-std` would rebuild.
 */
async function lint(target: string, std?: string): Promise<boolean> {
  const flags = [
    // musl links statically by default, which rules out a dynamic library.
    ...(target.endsWith('musl') ? ['-Ctarget-feature=-crt-static'] : []),
    ...(std === undefined ? [] : ['--sysroot', std]),
  ]
  const line = [
    ...[...tools.cargo, 'clippy', '--quiet', '--locked', '--keep-going', '--no-deps', '--all-targets'],
    ...CRATES.flatMap((crate) => ['--package', crate]),
    ...['--target', target, ...withoutC(target)],
    ...['--config', `target.${target}.rustflags=${JSON.stringify(flags)}`],
    ...['--', '-D', 'warnings'],
  ]
  return (await run(line, { toStderr: true, env: { CARGO_INCREMENTAL: '0' } })).code === 0
}

async function main(names: string[]): Promise<void> {
  const targets: string[] = choose(
    names.join(',') || undefined,
    JSON.parse(read('package.json')).napi.targets,
  )
  const installed = join(await sysroot(), 'lib/rustlib')
  const clippy = await run([...tools.cargo, 'clippy', '--version'], { quiet: true })
  if (clippy.code !== 0) await must(['rustup', 'component', 'add', 'clippy'])

  const { say, end } = tally()
  let source: Awaited<ReturnType<typeof stdSource>> | undefined
  for (const target of targets) {
    if (existsSync(join(installed, target, 'lib'))) {
      say(await lint(target), target)
      continue
    }
    const compiled = await compiledStd(target)
    if (compiled !== undefined) {
      say(await lint(target, compiled), target)
      continue
    }
    source ??= await stdSource()
    if ('missing' in source) {
      say(undefined, `${target}: cannot get the source of the standard library (${source.missing})`)
      continue
    }
    const built = await buildStd(target, source.directory)
    say(built !== undefined && (await lint(target, built)), target)
  }
  end()
}

try {
  await main(process.argv.slice(2))
} catch (error) {
  console.error(`hearsay: ${error instanceof Error ? error.message : error}`)
  process.exitCode = 1
}
