// Finds, fetches or builds Rust's standard library for a target that is not installed.
import { cpSync, existsSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import { isFresh, markFresh, must, ROOT, run, temporary, tools } from './tools.mjs'

const libraryIn = (prefix: string): string => join(prefix, 'lib/rustlib/src/rust/library')

/** The directory of the active toolchain. */
export const sysroot = async (): Promise<string> => (await must(['rustc', '--print', 'sysroot'])).trim()

/** The variables with which `cargo -Zbuild-std` compiles the source in `directory`. */
export const buildStdEnv = (directory: string): NodeJS.ProcessEnv => ({
  // Allows the option on a stable toolchain.
  RUSTC_BOOTSTRAP: '1',
  // Cargo has no other setting for a source outside the toolchain.
  __CARGO_TESTS_ONLY_SRC_ROOT: directory,
})

/** Runs a command, and returns the last line of its output if it fails. */
async function failureOf(line: string[], env: NodeJS.ProcessEnv = {}): Promise<string | undefined> {
  const { code, output } = await run(line, { quiet: true, silent: true, env })
  return code === 0 ? undefined : `${line[0]}: ${output.trim().split('\n').at(-1) || 'not installed'}`
}

/** Installs a conda-forge package in the version of this toolchain, unless it is already in `.cache`. */
async function fetchPackage(name: string): Promise<{ prefix: string; failure?: string }> {
  const [, version = ''] = (await must(['rustc', '--version'])).split(' ')
  const prefix = join(ROOT, '.cache', `${name}-${version}`)
  if (existsSync(prefix) && isFresh(name, version)) return { prefix }
  // An interrupted download leaves a directory that micromamba will not install into.
  rmSync(prefix, { recursive: true, force: true })
  const options = ['--quiet', '--yes', '--no-deps', '--channel', 'conda-forge', '--prefix', prefix]
  const failure = await failureOf(['micromamba', 'create', ...options, `${name}==${version}`], {
    MAMBA_REGISTER_ENVS: 'false',
  })
  if (failure !== undefined) return { prefix, failure }
  markFresh(name, version)
  return { prefix }
}

/** Returns a sysroot with the target's compiled standard library, or undefined if conda-forge has none that this compiler accepts. */
export async function compiledStd(target: string): Promise<string | undefined> {
  const { prefix, failure } = await fetchPackage(`rust-std-${target}`)
  if (failure !== undefined) return undefined
  // A distribution's own build of the compiler rejects the official library of the same version.
  const empty = join(prefix, 'empty.rs')
  writeFileSync(empty, '')
  const check = ['--crate-type=lib', '--emit=metadata', '--out-dir', prefix, empty]
  const rejection = await failureOf(['rustc', '--sysroot', prefix, '--target', target, ...check])
  return rejection === undefined ? prefix : undefined
}

/**
 * Returns the source directory for this toolchain, or the reason why the source is unavailable. It tries conda-forge before rustup,
 * because rustup changes the toolchain.
 */
export async function stdSource(): Promise<{ directory: string } | { missing: string }> {
  const installed = libraryIn(await sysroot())
  if (existsSync(installed)) return { directory: installed }

  const { prefix, failure: conda } = await fetchPackage('rust-src')
  if (conda === undefined) return { directory: libraryIn(prefix) }

  const rustup = await failureOf(['rustup', 'component', 'add', 'rust-src'])
  return rustup === undefined ? { directory: installed } : { missing: `${conda}; ${rustup}` }
}

/**
 * Compiles the standard library in `source` for a target, unless it is already in `.cache`. Returns that sysroot, or undefined if the
 * build fails.
 */
export async function buildStd(target: string, source: string): Promise<string | undefined> {
  const name = `built-std-${target}`
  const prefix = join(ROOT, '.cache', name)
  const version = (await must(['rustc', '--version'])).trim()
  if (existsSync(prefix) && isFresh(name, version)) return prefix

  // Cargo builds the standard library only as a dependency, so it gets an empty crate.
  const crate = temporary('std')
  const manifest = join(crate, 'Cargo.toml')
  writeFileSync(
    manifest,
    '[package]\nname = "empty"\nedition = "2024"\n[lib]\npath = "lib.rs"\n[workspace]\n',
  )
  writeFileSync(join(crate, 'lib.rs'), '')
  const options = ['--quiet', '--tests', '--manifest-path', manifest, '--target', target, '-Zbuild-std']
  const env = { ...buildStdEnv(source), CARGO_TARGET_DIR: crate, CARGO_PROFILE_DEV_DEBUG: 'false' }
  const { code } = await run([...tools.cargo, 'check', ...options], { toStderr: true, env })
  if (code !== 0) return undefined

  rmSync(prefix, { recursive: true, force: true })
  for (const file of readdirSync(join(crate, target), { recursive: true, encoding: 'utf8' }))
    if (/\.(rlib|rmeta)$/.test(file))
      cpSync(join(crate, target, file), join(prefix, 'lib/rustlib', target, 'lib', basename(file)))
  markFresh(name, version)
  return prefix
}
