// Builds the unoptimised addon for `npm test` and `npm run demo`. It is kept outside `native/`, where packing and benchmarks look, and only
// a process that preloads load-dev-addon.cjs loads it.
import { copyFileSync, mkdirSync, renameSync, statSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { QUICK_CRATES } from './tiers.mjs'
import { ROOT, run, tools } from './tools.mjs'

const ADDON = join(ROOT, '.cache', 'hearsay.dev.node')

/** Builds the addon if its sources have changed, and returns the environment variables that make a process load it. */
export async function buildDevAddon() {
  // `--examples` turns on the features that dev-dependencies need, as `cargo test` does, without building the tests.
  const targets = ['--lib', '--examples']
  const format = '--message-format=json-render-diagnostics'
  const { code, stdout } = await run(
    [...tools.cargo, 'build', '--locked', ...QUICK_CRATES, ...targets, format],
    {
      captures: true,
    },
  )
  if (code !== 0) throw new Error(`cargo build failed with code ${code}`)
  const library = stdout
    .split('\n')
    .filter((line) => line.startsWith('{'))
    .map((line) => JSON.parse(line))
    .find(({ target }) => target?.name === 'hearsay' && target.kind.includes('cdylib'))
    .filenames.find((name) => /\.(so|dylib|dll)$/.test(name))
  const copy = statSync(ADDON, { throwIfNoEntry: false })
  if (copy === undefined || copy.mtimeMs < statSync(library).mtimeMs) {
    // Overwriting a library in place would crash the processes that have it loaded.
    const temporary = `${ADDON}.${process.pid}`
    mkdirSync(dirname(ADDON), { recursive: true })
    copyFileSync(library, temporary)
    renameSync(temporary, ADDON)
  }
  const preload = JSON.stringify(join(import.meta.dirname, 'load-dev-addon.cjs'))
  return { NODE_OPTIONS: `${process.env.NODE_OPTIONS ?? ''} --require=${preload}`.trim() }
}
