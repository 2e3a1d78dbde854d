// Finds or fetches the source of Rust's standard library, from which cargo can build code for a target that is not installed.
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { isFresh, markFresh, must, ROOT, run } from './tools.mjs'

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

/** Runs an installer, and returns the last line of its output if it fails. */
async function failureOf(line: string[], env: NodeJS.ProcessEnv = {}): Promise<string | undefined> {
  const { code, output } = await run(line, { quiet: true, silent: true, env })
  return code === 0 ? undefined : `${line[0]}: ${output.trim().split('\n').at(-1) || 'not installed'}`
}

/**
 * Returns the source directory for this toolchain, or the reason why the source is unavailable. It tries conda-forge before rustup,
 * because rustup changes the toolchain.
 */
export async function stdSource(): Promise<{ directory: string } | { missing: string }> {
  const installed = libraryIn(await sysroot())
  if (existsSync(installed)) return { directory: installed }

  const [, version = ''] = (await must(['rustc', '--version'])).split(' ')
  const prefix = join(ROOT, '.cache', `rust-src-${version}`)
  const fetched = libraryIn(prefix)
  if (existsSync(fetched) && isFresh('rust-src', version)) return { directory: fetched }
  // An interrupted download leaves a directory that micromamba will not install into.
  rmSync(prefix, { recursive: true, force: true })
  const options = ['--quiet', '--yes', '--no-deps', '--channel', 'conda-forge', '--prefix', prefix]
  const conda = await failureOf(['micromamba', 'create', ...options, `rust-src==${version}`], {
    MAMBA_REGISTER_ENVS: 'false',
  })
  if (conda === undefined) {
    markFresh('rust-src', version)
    return { directory: fetched }
  }

  const rustup = await failureOf(['rustup', 'component', 'add', 'rust-src'])
  return rustup === undefined ? { directory: installed } : { missing: `${conda}; ${rustup}` }
}
