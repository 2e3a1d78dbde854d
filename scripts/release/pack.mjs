// `npm run pack [-- DIRECTORY]`: packs the library with this machine's binary, and prints the name of the file. Unlike `npm pack` it leaves
// out the scripts that only a clone needs, and changes no file of the clone.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join, resolve } from 'node:path'
import { ROOT } from '../build/tools.mjs'
import { pack, stageWithBinary } from './stage.mjs'

const staged = mkdtempSync(join(tmpdir(), 'hearsay-pack-'))
try {
  stageWithBinary(staged)
  const [{ file }] = await pack([staged], resolve(process.argv[2] ?? ROOT))
  console.log(basename(file))
} finally {
  rmSync(staged, { recursive: true, force: true })
}
