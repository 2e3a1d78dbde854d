// The ava configuration of `npm test`. It compiles the sources once, because the TypeScript loader would do that again
// for each test file.
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { COMPILED, compileTests } from './compile-tests.mjs'
import { QUICK_FILES } from './tiers.mjs'
import { ROOT } from './tools.mjs'

await compileTests()

export default {
  ...JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')).ava,
  files: QUICK_FILES.map((pattern) =>
    pattern.replace('__test__', `${COMPILED}/__test__`).replace(/\.ts$/, '.js'),
  ),
  extensions: ['js'],
  nodeArguments: [],
}
