// @ts-check
// `node scripts/test/every-file.mjs [EXCLUDED_FILE...]` runs every other ava file with the addon in `native/`, and builds nothing. The
// workflow `ci` uses it on machines that have only a downloaded addon.
import { SOLO_FILES } from '../build/tiers.mjs'
import { run, tools } from '../build/tools.mjs'

const excluded = process.argv.slice(2)

/** @type {(files: string[], skipped: string[], flags?: string[]) => Promise<boolean>} */
async function passes(files, skipped, flags = []) {
  const patterns = [...files, ...skipped.map((file) => `!${file}`)]
  const { code } = await run([...tools.ava, ...flags, ...patterns])
  return code === 0
}

const results = [
  await passes(['__test__/**/*.spec.ts'], [...SOLO_FILES, ...excluded]),
  await passes(SOLO_FILES, excluded, ['--concurrency=1']),
]
process.exitCode = results.includes(false) ? 1 : 0
